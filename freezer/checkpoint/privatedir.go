package checkpoint

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// privateDir is a directory for CRIU's images and for the unfinished context file, or for a [TempDir]. Every process
// that uses the directory keeps its lock file locked (flock(2)). So an unlocked lock file means
// that killed processes have left the directory behind.
//
// The parent directory may belong to another user. That user could rename the private directory and
// put a fake in its place, containing a program that CRIU would run, or a link through which root
// would write. So a checkpoint uses the path only to create and remove the directory, and an open
// descriptor for everything else. A restart has to use the path; Restart says when that is safe.
//
// A user who owns a directory in the path of a context file can remove or redirect the file, but cannot change it while
// it is written.
type privateDir struct {
	dir    string   // its path
	handle *os.File // an open descriptor of the directory
	prefix string   // path by which its files are opened, normally /proc/PID/fd/N
	lock   *os.File
	// owner is the uid of the files that we create there. On NFS it may be the user "nobody".
	owner uint32
}

const (
	privateDirPattern = procfs.CheckpointDirPrefix + "*"
	privateDirLock    = "lock"
)

// dirKind is a purpose of private directories.
type dirKind struct {
	pattern string // of their names
	content string // the name of the directory beside the lock file
}

var forImages = dirKind{pattern: privateDirPattern, content: "images"}

// newPrivateDir makes a private directory for images in parent.
func newPrivateDir(parent string) (*privateDir, error) { return forImages.make(parent) }

// make makes a private directory in parent. It also removes those of its kind that killed processes have left there.
func (k dirKind) make(parent string) (*privateDir, error) {
	parent, err := filepath.Abs(parent) // because CRIU changes its working directory
	if err != nil {
		return nil, err
	}
	for range 3 {
		dir, err := os.MkdirTemp(parent, k.pattern)
		if err != nil {
			return nil, err
		}
		d, err := k.open(dir)
		if err == nil {
			k.sweep(parent, d.owner)
			return d, nil
		}
		// ENOENT and EAGAIN mean that another process's sweep got to the directory before we
		// had locked it. Try again.
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, unix.EAGAIN) {
			return nil, err
		}
	}
	return nil, fmt.Errorf("%s: another process removes new directories there", parent)
}

// errNotOurDir says that something else now has the name of the directory that we made.
var errNotOurDir = fmt.Errorf("another user has replaced this directory: %w", syscall.EPERM)

// open turns an empty directory into a private directory.
func (k dirKind) open(dir string) (*privateDir, error) {
	d := &privateDir{dir: dir}
	if err := d.fill(k.content); err != nil {
		// The directory may not be ours. So remove only our lock file.
		if d.lock != nil {
			_ = os.Remove(d.path(privateDirLock))
		}
		closeAll(d.handle, d.lock) // before Rmdir: on NFS, a removed file stays until it is closed
		_ = unix.Rmdir(dir)
		return nil, err
	}
	return d, nil
}

// fill checks that the directory is ours, and creates its lock file and the directory for its contents.
func (d *privateDir) fill(content string) (err error) {
	if err := d.open(); err != nil {
		return err
	}
	if d.lock, err = os.OpenFile(d.path(privateDirLock), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
		return err
	}
	if err = unix.Flock(int(d.lock.Fd()), unix.LOCK_SH|unix.LOCK_NB); err != nil {
		return err
	}
	// Compare the directory's owner with the owner of the lock file that we have just created, and
	// not with our euid: NFS may map root to another user.
	var ours, theirs unix.Stat_t
	if err = errors.Join(unix.Fstat(int(d.lock.Fd()), &ours), unix.Fstat(int(d.handle.Fd()), &theirs)); err != nil {
		return err
	}
	names, err := d.handle.Readdirnames(-1)
	if err != nil {
		return err
	}
	if ours.Uid != theirs.Uid || theirs.Mode&0o022 != 0 || len(names) > 1 {
		return &os.PathError{Op: "use", Path: d.dir, Err: errNotOurDir}
	}
	d.owner = ours.Uid
	return os.Mkdir(d.path(content), 0o700)
}

// open opens d.dir, and sets d.handle and d.prefix.
func (d *privateDir) open() (err error) {
	if d.handle, err = os.OpenFile(d.dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0); err == nil {
		d.prefix = fmt.Sprint(privateDirPrefix(), d.handle.Fd())
	}
	return err
}

// privateDirPrefix, followed by a descriptor number, is the path by which we and CRIU reach a
// private directory. If this process ends, the path is gone, and CRIU gives up.
func privateDirPrefix() string { return fmt.Sprintf("/proc/%d/fd/", os.Getpid()) }

func (d *privateDir) path(name string) string { return filepath.Join(d.prefix, name) }
func (d *privateDir) images() string          { return d.path(forImages.content) }

// hasRoom reports whether the file system of a directory has enough free space for the given
// size, in bytes. If there is no such directory, it returns false.
func hasRoom(dir string, size uint64) bool {
	var st unix.Statfs_t
	return unix.Statfs(dir, &st) == nil && st.Bavail*uint64(st.Bsize) >= size
}

// checkWritable writes one block to the directory, to find out whether the disk is full.
func (d *privateDir) checkWritable() error {
	return os.WriteFile(d.path("room"), make([]byte, 4096), 0o600)
}

// remove empties the private directory through its descriptor, which works even after a rename. Then
// it calls rmdir on the original path. If another directory is there by now, it is removed only if it
// is empty. The lock file is the last file to be deleted, and stays if anything else does, because a
// later sweep empties only directories that contain a lock file.
func (d *privateDir) remove() {
	if d.handle != nil {
		_, _ = d.handle.Seek(0, 0)
		names, _ := d.handle.Readdirnames(-1)
		in, left := fmt.Sprintf("/proc/self/fd/%d/", d.handle.Fd()), false
		for _, name := range names {
			left = name != privateDirLock && removeTree(in+name) != nil || left
		}
		if !left {
			_ = os.Remove(in + privateDirLock)
		}
	}
	closeAll(d.handle, d.lock) // on NFS, a removed file stays in the directory until it is closed
	_ = unix.Rmdir(d.dir)
}

// removeTree also removes what the mode of a directory protects, as in a copy of a read-only tree. Modes bind
// root too, if it lacks CAP_DAC_OVERRIDE.
func removeTree(path string) error {
	err := os.RemoveAll(path)
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	// The tree may belong to a job's user, who could replace a directory with a link to any other place.
	parent, errParent := os.OpenRoot(filepath.Dir(path))
	if errParent != nil {
		return err
	}
	defer parent.Close()
	_ = filepath.WalkDir(path, func(dir string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			name, _ := filepath.Rel(parent.Name(), dir)
			_ = parent.Chmod(name, 0o700) // the removal reports what is left
		}
		return nil
	})
	return os.RemoveAll(path)
}

// Sweep removes the private directories that killed checkpoints and restarts have left in a
// directory. The next checkpoint or restart in that directory does the same. Sweep reports no
// errors: a private directory that cannot be removed stays visible there.
func Sweep(parent string) {
	forImages.sweep(parent, uint32(os.Geteuid())) // this works on a full disk too
	if left, _ := fs.Glob(os.DirFS(parent), privateDirPattern); len(left) == 0 {
		return
	}
	// NFS may map root to another user. newPrivateDir finds out which one, and sweeps for that user.
	if d, err := newPrivateDir(parent); err == nil {
		d.remove()
	}
}

// sweep is like Sweep, for the user with the given uid. It empties a directory only if the directory
// and its lock file belong to that user, and no other user can read or write them. This rule protects other
// users' directories. An attacker could also rename one of the user's ordinary directories to
// .checkpoint-* to have it deleted, but cannot put such a lock file into it.
func (k dirKind) sweep(parent string, owner uint32) {
	left, _ := fs.Glob(os.DirFS(parent), k.pattern)
	for _, name := range left {
		d := &privateDir{dir: filepath.Join(parent, name)}
		if d.open() != nil {
			continue
		}
		var err error
		d.lock, err = os.OpenFile(d.path(privateDirLock), os.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
		switch {
		case err == nil && isPrivate(d.handle, owner) && isPrivate(d.lock, owner) && unix.Flock(int(d.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil:
			d.remove()
			continue
		case errors.Is(err, os.ErrNotExist):
			_ = unix.Rmdir(d.dir) // only if it is empty
		}
		closeAll(d.handle, d.lock)
	}
}

// isPrivate reports whether f is a directory or an empty file that belongs to owner, and that
// no other user can read or write. Others may pass through the directory of a [TempDir].
func isPrivate(f *os.File, owner uint32) bool {
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil || st.Uid != owner || st.Mode&0o066 != 0 {
		return false
	}
	return st.Mode&unix.S_IFMT == unix.S_IFDIR || st.Mode&unix.S_IFMT == unix.S_IFREG && st.Size == 0
}
