package procfs

import (
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// IsGVisor reports whether this process runs in a sandbox of gVisor. It is for those of gVisor's
// differences from Linux that no harmless trial can find.
//
// Release 20240729 shows no signal masks in /proc/PID/status. So a signal to the whole process group, such as
// Ctrl-C, can reach the command twice. nohup works, but a caller's trap that ignores TERM does not cover the command.
// That release also lacks /dev/tty and parts of job control, so Ctrl-Z stops a job even if no shell can continue it.
var IsGVisor = sync.OnceValue(func() bool {
	const build = "#1 SMP Sun Jan 10 15:06:54 PST 2016" // a constant of gVisor
	var name unix.Utsname
	_ = unix.Uname(&name) // it fails only for a bad address
	return unix.ByteSliceToString(name.Version[:]) == build || strings.HasSuffix(unix.ByteSliceToString(name.Release[:]), "-gvisor")
})
