package netfs

import "golang.org/x/sys/unix"

// An inode says where a file is stored, and what it is.
type inode struct {
	device uint64
	kind   uint32 // the bits S_IFMT of its mode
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
	found := inode{uint64(s.Dev), uint32(s.Mode) & unix.S_IFMT}
	if err != nil || e != current || found.kind != unix.S_IFREG && found.kind != unix.S_IFDIR {
		return found, err
	}
	return found, withOpen(path, func(int) error { return nil })
}

// withOpen calls use with a descriptor of a file. It skips a file that this user may not read.
func withOpen(path string, use func(fd int) error) error {
	return uninterrupted(func() error {
		fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
		if err == unix.EACCES {
			return nil
		}
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return use(fd)
	})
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
