package filelock

import (
	"errors"
	"io"

	"golang.org/x/sys/unix"
)

// Mode is an operation of flock(2).
type Mode int

// The modes.
const (
	Shared    Mode = unix.LOCK_SH
	Exclusive Mode = unix.LOCK_EX
	Unlocked  Mode = unix.LOCK_UN
)

// A Request changes the lock of a description.
type Request struct {
	Mode          Mode
	Fcntl         bool  // see ident.LockedFile
	Start, Length int64 // with Fcntl: the range of bytes; a length of 0 has no end
}

// ErrBusy says that another description has a lock that conflicts.
var ErrBusy = errors.New("the file is locked")

// IsWhole reports whether the request covers the whole file.
func (r Request) IsWhole() bool { return r.Start == 0 && r.Length == 0 }

// Try does not wait.
func (r Request) Try(fd int) error {
	err := r.apply(fd, unix.LOCK_NB, setLock)
	if err == unix.EWOULDBLOCK || err == unix.EACCES { // fcntl(2) allows both
		return ErrBusy
	}
	return err
}

// Await waits for the lock. Only the end of this process can end that wait.
func (r Request) Await(fd int) error { return r.apply(fd, 0, awaitLock) }

func (r Request) apply(fd, flags, command int) error {
	for {
		var err error
		if r.Fcntl {
			err = unix.FcntlFlock(uintptr(fd), command, r.region())
		} else {
			err = unix.Flock(fd, int(r.Mode)|flags)
		}
		if err != unix.EINTR {
			return err
		}
	}
}

func (r Request) region() *unix.Flock_t {
	region := &unix.Flock_t{Type: unix.F_UNLCK, Whence: io.SeekStart, Start: r.Start, Len: r.Length}
	switch r.Mode {
	case Shared:
		region.Type = unix.F_RDLCK
	case Exclusive:
		region.Type = unix.F_WRLCK
	}
	return region
}

// Test returns the result that Try would have for a probe, and leaves no lock. flock(2) has no such
// question, so the file is locked for the time between two system calls.
func (r Request) Test(probe int) error {
	if r.Fcntl {
		region := r.region()
		err := unix.FcntlFlock(uintptr(probe), testLock, region)
		if err == nil && region.Type != unix.F_UNLCK {
			return ErrBusy
		}
		return err
	}
	err := r.Try(probe)
	if err != nil {
		return err
	}
	return Request{Mode: Unlocked}.Try(probe)
}

// IsUnsupported reports whether an error says that the file system has no locks.
func IsUnsupported(err error) bool {
	return errors.Is(err, unix.ENOLCK) || errors.Is(err, errors.ErrUnsupported)
}

// MayProbe reports whether a descriptor's file can be opened again without an effect, which a device or a pipe cannot.
func MayProbe(fd int) bool {
	var stat unix.Stat_t
	err := unix.Fstat(fd, &stat)
	kind := stat.Mode & unix.S_IFMT
	return err == nil && (kind == unix.S_IFREG || kind == unix.S_IFDIR)
}
