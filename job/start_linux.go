package job

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// wait forks the child that will execute the command when [Job.Open] allows it (see gate.go).
// Then wait sends every result of wait4(2) to j.changes, until it receives false from j.resume.
//
// The kernel kills the child when the thread that forked it ends (PR_SET_PDEATHSIG, prctl(2)). So
// wait locks itself to its thread, which keeps that thread alive as long as the command runs.
func (j *Job) wait(path string, sock int, started chan<- error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	argv := append([]string{gateName, strconv.Itoa(sock), strconv.Itoa(os.Getpid()), path}, j.opts.Argv...)
	pid, err := syscall.ForkExec(ownProgram, argv, &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
	})
	_ = unix.Close(sock)
	j.pid = pid
	started <- err
	if err != nil {
		return
	}
	for {
		c := change{}
		c.pid, c.err = syscall.Wait4(-1, &c.status, syscall.WUNTRACED, nil)
		if c.err == syscall.EINTR {
			continue
		}
		j.changes <- c
		if c.err != nil || !<-j.resume {
			return
		}
	}
}

// socketPair makes a socket for this process and one for a child. The child's end is not
// close-on-exec. It gets a high descriptor number, which leaves the low numbers to the command
// (see firstInherited).
func socketPair() (ours *os.File, child int, err error) {
	if _, err := os.Stat(ownProgram); err != nil {
		return nil, -1, fmt.Errorf("/proc is not mounted: %w", errors.ErrUnsupported)
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, -1, fmt.Errorf("cannot make a socket pair: %w", err)
	}
	child, err = inheritable(pair[1])
	_ = unix.Close(pair[1])
	if err != nil {
		_ = unix.Close(pair[0])
		return nil, -1, fmt.Errorf("cannot copy a descriptor: %w; raise the limit with ulimit -n", err)
	}
	return os.NewFile(uintptr(pair[0]), "gate"), child, nil
}

// closeOthersOnExec sets close-on-exec on all descriptors except 0 to 2 and sock.
func closeOthersOnExec(sock int) error {
	fds, err := procfs.Self.FDs()
	for _, fd := range fds {
		if fd > 2 && fd != sock {
			unix.CloseOnExec(fd)
		}
	}
	return err
}

// ownProgram is the path by which this program starts itself again.
const ownProgram = "/proc/self/exe"

// receiveFlags makes a received descriptor close-on-exec.
const receiveFlags = unix.MSG_CMSG_CLOEXEC

// dieWithParent makes the kernel kill this process when its parent dies.
func dieWithParent() error {
	return unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(syscall.SIGKILL), 0, 0, 0)
}

// adoptOrphans makes this process the parent of each descendant whose own parent ends.
func adoptOrphans() {
	// Kernels before 3.4 have no subreapers. There, a descendant whose parent has ended is not
	// found.
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
}
