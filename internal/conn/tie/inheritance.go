package tie

import (
	"net"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Inheritance is what the children of a program inherit, and what the program keeps across an exec. Its user
// serialises the calls.
type Inheritance interface {
	// Offer makes the inheritance consist of these ties, and begins a generation of children. If it fails,
	// no tie is whole any more.
	Offer(ties []net.Conn) (Generation, error)
	// Withdraw ends the latest generation, and leaves later children nothing.
	Withdraw()
}

// Generation stands for the children that have started between one Offer and the next call of the Inheritance.
type Generation interface {
	// Lives reports whether one of them still has its inheritance. It is true while the generation has not ended.
	Lives() bool
	Close()
}

// firstInherited is the lowest number for an inherited descriptor. Shell scripts overwrite low ones.
const firstInherited = 100

// Descriptors is the Inheritance of a real process. Each generation also inherits the writing end of a pipe,
// so the reading end shows when all its members have ended.
type Descriptors struct{ offered []int }

// Offer implements [Inheritance].
func (d *Descriptors) Offer(ties []net.Conn) (Generation, error) {
	var ends [2]int
	err := unix.Pipe(ends[:])
	if err != nil {
		return nil, err
	}
	unix.CloseOnExec(ends[0])
	defer unix.Close(ends[1])
	// A child may start at any moment. The pipe comes first and goes last, so no child has a tie without a pipe.
	former := len(d.offered)
	err = d.add(uintptr(ends[1]))
	for _, conn := range ties {
		control(conn, func(fd uintptr) {
			if err == nil {
				err = d.add(fd)
			}
		})
	}
	if err != nil {
		unix.Close(ends[0])
		return nil, err
	}
	d.drop(former)
	return pipeEnd(ends[0]), nil
}

// add makes a copy of fd that outlasts an exec.
func (d *Descriptors) add(fd uintptr) error {
	dup, err := unix.FcntlInt(fd, unix.F_DUPFD, firstInherited)
	if err != nil {
		dup, err = unix.Dup(int(fd)) // the limit on open files may be low
	}
	if err == nil {
		d.offered = append(d.offered, dup)
	}
	return err
}

// drop closes the n oldest copies.
func (d *Descriptors) drop(n int) {
	for _, fd := range slices.Backward(d.offered[:n]) {
		unix.Close(fd)
	}
	d.offered = slices.Delete(d.offered, 0, n)
}

// Withdraw implements [Inheritance].
func (d *Descriptors) Withdraw() { d.drop(len(d.offered)) }

// pipeEnd is the reading end of a generation's pipe.
type pipeEnd int

func (p pipeEnd) Lives() bool {
	fds := []unix.PollFd{{Fd: int32(p), Events: unix.POLLIN}}
	_, err := unix.Poll(fds, 0)
	return err != nil || fds[0].Revents&unix.POLLHUP == 0
}

func (p pipeEnd) Close() { unix.Close(int(p)) }

// sole is set by DeclareSole.
var sole atomic.Bool

// DeclareSole says that the end of this process is the end of all work under its locks, and that it never calls
// exec. That is true of the first process of a pid namespace, whose end kills all others (pid_namespaces(7)).
// Each later Locker with Autounlock then has ties, which no child inherits.
func DeclareSole() { sole.Store(true) }

// IsSole reports whether [DeclareSole] has been called.
func IsSole() bool { return sole.Load() }
