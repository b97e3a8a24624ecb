package netfs

import "golang.org/x/sys/unix"

// An inode says where a file is stored, and what it is.
type inode struct {
	device uint64
	kind   uint32 // the bits S_IFMT of its mode
	size   int64
}

// An effort says how far a look at a file goes.
type effort int

const (
	cached  effort = iota // this host's knowledge is enough
	written               // this host first sends the file's pending writes
	current               // after that, it asks the server
)

// lookPlainly is look for a kernel without statx(2). There, only open(2) makes NFS ask its server.
func lookPlainly(path string, e effort) (inode, error) {
	var s unix.Stat_t
	err := uninterrupted(func() error { return unix.Lstat(path, &s) })
	found := inode{uint64(s.Dev), uint32(s.Mode) & unix.S_IFMT, s.Size}
	if err != nil || e != current || found.kind != unix.S_IFREG && found.kind != unix.S_IFDIR {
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

// withOpen calls use with a descriptor of a regular file. If this user may neither read nor write the file,
// it only looks at it, which makes NFS send the writes of a job that has just taken these rights away.
func withOpen(path string, use func(fd int) error) error {
	fd, err := open(path, unix.O_RDONLY|unix.O_NOFOLLOW)
	if err == unix.EACCES || err == unix.EPERM {
		fd, err = open(path, unix.O_WRONLY|unix.O_NOFOLLOW)
		if err != nil {
			_, err = look(path, written)
			return err
		}
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return use(fd)
}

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
