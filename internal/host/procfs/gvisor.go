package procfs

import (
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// IsGVisor reports whether this process runs in a sandbox of gVisor. It is for those of gVisor's
// differences from Linux that no harmless trial can find.
var IsGVisor = sync.OnceValue(func() bool {
	const build = "#1 SMP Sun Jan 10 15:06:54 PST 2016" // a constant of gVisor
	var name unix.Utsname
	_ = unix.Uname(&name) // it fails only for a bad address
	return unix.ByteSliceToString(name.Version[:]) == build || strings.HasSuffix(unix.ByteSliceToString(name.Release[:]), "-gvisor")
})
