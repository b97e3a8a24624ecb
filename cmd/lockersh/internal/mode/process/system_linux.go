package process

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// isThread reports whether pid is the id of a thread other than the main thread of its process.
func isThread(pid int32) bool { return procfs.Check() == nil && procfs.IsThread(int(pid)) }

// tellerRuns reports whether this user has a teller whose arguments begin with these, after its socket.
func tellerRuns(args ...string) bool {
	pids, _ := procfs.PIDs() // in doubt, a second teller is better than none
	return slices.ContainsFunc(pids, func(pid int) bool {
		session, _ := unix.Getsid(pid)
		if session != pid { // a read of the arguments can wait for its process
			return false
		}
		argv := procfs.Of(pid).Args()
		if len(argv) < 2+len(args) || argv[0] != TellerName || !slices.Equal(argv[2:2+len(args)], args) {
			return false
		}
		uids, _ := procfs.Of(pid).Status("Uid")
		return slices.Index(strings.Fields(uids), strconv.Itoa(os.Getuid())) == 0
	})
}

func signalProcess(p pidprobe.Process, sig syscall.Signal) error { return pidprobe.Signal(p, sig) }
