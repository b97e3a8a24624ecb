package netfs

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// noDelegation makes NFS 4.1 and later ask for no delegation (nfs4_map_atomic_open_share). The server would have to
// recall it before another host may write.
const noDelegation = unix.O_DIRECT

// look examines a file. It follows no symbolic link at the end of the path, and mounts nothing there.
func look(path string, e effort) (inode, error) {
	found, err := statx(unix.AT_FDCWD, path, e)
	if lacksStatx(err) {
		return lookPlainly(path, e)
	}
	return found, err
}

// lacksStatx knows the answers of Linux before 4.11, and of the seccomp filters of old container engines.
func lacksStatx(err error) bool { return err == unix.ENOSYS || err == unix.EPERM }

// statx relies on nfs_getattr in the kernel's fs/nfs/inode.c: a question for the times sends the pending
// writes. If the answer shows that a directory has changed, the kernel distrusts all its cached names.
func statx(dir int, path string, e effort) (inode, error) {
	flags := unix.AT_EMPTY_PATH | unix.AT_SYMLINK_NOFOLLOW | unix.AT_NO_AUTOMOUNT
	switch e {
	case cached:
		flags |= unix.AT_STATX_DONT_SYNC
	case current, currentOnceOpened:
		flags |= unix.AT_STATX_FORCE_SYNC
	}
	return statxWith(dir, path, flags)
}

func statxWith(dir int, path string, flags int) (inode, error) {
	var s unix.Statx_t
	err := uninterrupted(func() error { return unix.Statx(dir, path, flags, unix.STATX_BASIC_STATS, &s) })
	if s.Attributes&unix.STATX_ATTR_AUTOMOUNT != 0 { // another file system begins here, and has no number yet
		s.Dev_major, s.Dev_minor = 0, 0
	}
	id, mode := identity{unix.Mkdev(s.Dev_major, s.Dev_minor), s.Ino}, uint32(s.Mode)
	return inode{id, mode & unix.S_IFMT, mode &^ unix.S_IFMT, s.Uid, int64(s.Size), time.Unix(s.Ctime.Sec, int64(s.Ctime.Nsec))}, err
}

// lookThrough examines the target of a link in /proc, as far as this host knows it.
func lookThrough(link string) (inode, error) {
	return statxWith(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC)
}

// lookUpAgain makes NFS fetch a file's attributes while its directory is locked, so that no unlink(2) can find the
// file in use. It reports whether the next look is current.
//
// link(2) must know whether its new name exists, so it asks the server about a cached name (LOOKUP_EXCL in
// nfs_do_lookup_revalidate). It can create nothing, because the old name is a directory on another mount.
func lookUpAgain(path string) bool {
	err := uninterrupted(func() error { return unix.Link("/proc", path) })
	isUncached := err == unix.EXDEV || err == unix.EROFS
	return err == unix.EEXIST || isUncached
}

// lookOpen examines an open file, as far as this host knows it.
func lookOpen(fd int) (inode, error) { return statx(fd, "", cached) }

// mountID returns the procfs.Mount.ID of a file, or -1 if the kernel does not tell.
func mountID(path string) (id int, err error) {
	fd, err := open(path, unix.O_PATH)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fd)
	_, id, ok := procfs.Self.FDInfo(fd)
	if !ok {
		return -1, nil
	}
	return id, nil
}

// refreshOpen fetches the size of an open file.
func refreshOpen(fd int) error {
	_, err := statx(fd, "", current)
	if lacksStatx(err) {
		return openAndClose(procfs.Self.FDPath(fd))
	}
	return err
}

// dropPages forgets the cached contents of a file. While a process of this host has the file open for
// writing, NFS takes each change for its own, and keeps them (nfs_update_inode).
func dropPages(fd int) error {
	err := unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
	if err == unix.ESPIPE { // a FIFO has none
		return nil
	}
	return err
}
