package netfs

import (
	"cmp"
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// An inode says where a file is stored, and what it is.
type inode struct {
	identity
	kind    uint32 // the bits S_IFMT of its mode
	rights  uint32 // the other bits
	owner   uint32
	size    int64
	changed time.Time // by the server's clock
}

type identity struct{ device, number uint64 }

// An effort says how far a look at a file goes.
type effort int

const (
	cached            effort = iota // this host's knowledge is enough
	written                         // this host first sends the file's pending writes
	current                         // after that, it asks the server
	currentOnceOpened               // the same for a caller that opens a regular file next
)

// lookPlainly is look for a kernel without statx(2). There, only open(2) makes NFS ask its server.
func lookPlainly(path string, e effort) (inode, error) {
	var s unix.Stat_t
	err := uninterrupted(func() error { return unix.Lstat(path, &s) })
	mode := uint32(s.Mode)
	found := inode{identity{uint64(s.Dev), s.Ino}, mode & unix.S_IFMT, mode &^ unix.S_IFMT, s.Uid, s.Size, time.Unix(s.Ctim.Unix())}
	needsOpen := found.kind == unix.S_IFDIR && e >= current || found.kind == unix.S_IFREG && e == current
	if err != nil || !needsOpen {
		return found, err
	}
	return found, openAndClose(path)
}

func open(path string, flags int) (fd int, err error) {
	err = uninterrupted(func() (err error) {
		fd, err = unix.Open(path, flags|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
		return err
	})
	return fd, err
}

// openAndClose skips a file that this user may not read.
func openAndClose(path string) error {
	fd, err := open(path, unix.O_RDONLY)
	switch err {
	case nil:
		_ = unix.Close(fd)
	case unix.EACCES:
		return nil
	}
	return err
}

// A file is a regular file of a tree.
type file struct {
	inode
	path  string
	onNFS bool
}

// errUnopened stands for a file that is busy or unreadable.
var errUnopened = errors.New("the file cannot be opened")

// open is for a descriptor that neither reads nor writes. On SMB, the flag would change more than the delegation.
func (f file) open(access int) (fd int, err error) {
	if f.onNFS {
		fd, err = open(f.path, access|unix.O_NOFOLLOW|noDelegation)
		if err != unix.EINVAL { // the kernel has no direct I/O, or this is no longer a regular file
			return fd, err
		}
	}
	return open(f.path, access|unix.O_NOFOLLOW)
}

// withOpen calls use with a descriptor of the file. If the file is busy, or this user may neither read nor write it,
// withOpen only looks at it, which makes NFS send its pending writes. It then returns errUnopened.
func (f file) withOpen(use func(fd int) error) error {
	fd, err := f.open(unix.O_RDONLY)
	isDenied := err == unix.EACCES || err == unix.EPERM
	if isDenied {
		fd, err = f.open(unix.O_WRONLY)
	}
	switch {
	case err == nil:
		defer unix.Close(fd)
		return use(fd)
	case isDenied, isBusy(err):
		return cmp.Or(f.send(), errUnopened)
	}
	return err
}

// isBusy knows the answers for a lease of another process, for a sharing violation on SMB, and for a running program.
func isBusy(err error) bool {
	return err == unix.EWOULDBLOCK || err == unix.EBUSY || err == unix.ETXTBSY
}

// send makes NFS send the file's pending writes. Their errors stay with the file.
func (f file) send() error {
	_, err := look(f.path, written)
	return err
}

// sync sends the file's pending writes. It returns their errors, which no later descriptor gets again.
func (f file) sync() error { return f.withOpen(writeOut) }

// forget drops the cached contents of a file, and the errors of earlier writes. The kernel would report such
// an error to the next fsync(2), whoever calls it.
func forget(fd int) error {
	_ = writeOut(fd)
	return dropPages(fd)
}

// uninterrupted repeats a call that a signal has interrupted. SMB and FUSE ignore SA_RESTART.
func uninterrupted(call func() error) error {
	for {
		err := call()
		if err != unix.EINTR {
			return err
		}
	}
}

// writeOut sends the pending writes of an open file, and returns their errors.
func writeOut(fd int) error {
	err := uninterrupted(func() error { return unix.Fsync(fd) })
	if err == unix.EINVAL { // a FIFO or a device has none
		return nil
	}
	return err
}
