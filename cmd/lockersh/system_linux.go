package main

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/kernel"
	"github.com/lockerd/lockerd/internal/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// getTermios is the ioctl that reads the settings of a terminal.
const getTermios = unix.TCGETS

// isThread reports whether pid is the id of a thread other than the main thread of its process.
func isThread(pid int32) bool { return procfs.Check() == nil && procfs.IsThread(int(pid)) }

func signalProcess(p pidprobe.Process, sig syscall.Signal) error { return pidprobe.Signal(p, sig) }

// checkTree returns an error if processes can leave a job unnoticed.
func checkTree() error { return kernel.CheckTree() }

// blockWriteSignals keeps the writes of the calling thread from raising signals. lockersh would pass
// SIGXFSZ on to the command, and SIGTTOU would stop the whole job.
func blockWriteSignals() {
	var set unix.Sigset_t
	set.Val[0] = 1<<(unix.SIGPIPE-1) | 1<<(unix.SIGXFSZ-1) | 1<<(unix.SIGTTOU-1)
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &set, nil)
}
