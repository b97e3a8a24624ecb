//go:build darwin || freebsd

package job

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/bsdproc"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

// receiveFlags is 0, because macOS has no MSG_CMSG_CLOEXEC. A received descriptor can therefore
// leak into a child. That is harmless: the only descriptor that matters is the anchor of a lock, and
// anchors exist only on Linux.
const receiveFlags = 0

// dieWithParent makes the kernel kill this process when its parent dies. On macOS it does nothing.
// There, a separate process called the tether kills this one: see startTether.
func dieWithParent() error {
	if !bsdproc.FollowsDescendants {
		return nil
	}
	return bsdproc.DieWithParent()
}

// adoptOrphans does nothing here. On FreeBSD, becoming a subreaper can fail, and adoptOrphans
// cannot return an error. So Job.fork does that step.
func adoptOrphans() {}

// wait forks the child that will execute the command when [Job.Open] allows it (see gate.go).
// Then wait sends every result of wait4(2) to j.changes, until it receives false from
// j.resume.
func (j *Job) wait(path string, sock int, started chan<- error) {
	tether, err := j.fork(path, sock)
	started <- err
	if err != nil {
		return
	}
	if tether != nil {
		defer tether.Close()
	}
	defer close(j.changes)
	for {
		c := change{}
		c.pid, err = syscall.Wait4(-1, &c.status, syscall.WUNTRACED, nil)
		switch {
		case err == syscall.EINTR:
			continue
		case err != nil && len(descendants()) == 0:
			return
		case err != nil:
			// On macOS, descendants may live on when no child is left. This change makes the job tree look again.
			time.Sleep(killInterval)
		case !c.ended():
			// Report every stop as one by SIGTSTP. On these systems, WaitStatus.Stopped returns false
			// for a stop by SIGSTOP, so that stop would otherwise count as the command's end.
			c.status = syscall.WaitStatus(syscall.SIGTSTP)<<8 | 0x7f
		}
		more := j.deliver(c)
		if !more {
			return
		}
	}
}

// fork starts the process that waits at the gate, sets j.pid, and closes sock. On macOS, it also
// starts a tether, and returns our end of the tether's socket.
func (j *Job) fork(path string, sock int) (tether *os.File, err error) {
	// Without the process table, the command's descendants would go unnoticed.
	_, err = bsdproc.Read(os.Getpid())
	switch {
	case err != nil:
	case bsdproc.FollowsDescendants:
		err = bsdproc.AdoptOrphans()
	case j.opts.WaitAll:
		err = fmt.Errorf("macOS cannot wait for all descendants (Options.WaitAll): %w", errors.ErrUnsupported)
	}
	if err == nil {
		j.pid, err = forkGate(sock, path, j.opts.Argv, j.opts.files())
	}
	_ = unix.Close(sock)
	if err != nil || bsdproc.FollowsDescendants {
		return nil, err
	}
	tether, err = startTether(j.pid)
	if err != nil {
		_ = syscall.Kill(j.pid, syscall.SIGKILL)
		_, _ = reap(j.pid)
	}
	return tether, err
}

// socketPair makes a socket for this process and one for a child. The child's end is not
// close-on-exec. It gets a high descriptor number, which leaves the low numbers to the command (see
// firstInherited).
func socketPair() (ours *os.File, child int, err error) {
	err = reexec.Check()
	if err != nil {
		return nil, -1, err
	}
	syscall.ForkLock.RLock() // macOS has no SOCK_CLOEXEC
	defer syscall.ForkLock.RUnlock()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return nil, -1, fmt.Errorf("cannot make a socket pair: %w", err)
	}
	unix.CloseOnExec(pair[0])
	child, err = inheritable(pair[1])
	_ = unix.Close(pair[1])
	if err != nil {
		_ = unix.Close(pair[0])
		return nil, -1, fmt.Errorf("cannot copy a descriptor: %w; raise the limit with ulimit -n", err)
	}
	return os.NewFile(uintptr(pair[0]), "gate"), child, nil
}
