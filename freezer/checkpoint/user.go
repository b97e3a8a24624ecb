package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"unsafe"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"golang.org/x/sys/unix"
)

// User is the user for whom a checkpoint is made, if that is not root.
type User struct {
	UID, GID int
	Groups   []int // supplementary groups
}

// errNotTheirs says that a user may not read the memory of a process.
var errNotTheirs = errors.New("it does not belong to this user alone")

// checkMayRead returns an error unless the user may read the memory in the images, by the rules of
// ptrace(2). All user and group ids of each process must be the user's. No process may have
// capabilities or be non-dumpable (PR_SET_DUMPABLE).
func (u *User) checkMayRead(dir string, m *Manifest) error {
	for _, p := range m.Processes {
		if p.Ended {
			continue
		}
		why, err := u.refusalOfProcess(dir, p)
		if err != nil {
			return err
		}
		if why != "" {
			return fail(Env, syscall.EPERM, "%w: process %d (%s) %s", errNotTheirs, p.PID, p.Command, why)
		}
	}
	return nil
}

// refusalOfProcess returns the reason why the user may not read the images of a process, or "".
func (u *User) refusalOfProcess(dir string, p Process) (why string, err error) {
	for _, tid := range append([]int{p.PID}, p.Threads...) {
		cores, err := readImage[*criucore.CoreEntry](filepath.Join(dir, fmt.Sprintf("core-%d.img", tid)))
		if err != nil {
			return "", err
		}
		if why := u.refusalOfThread(cores); why != "" {
			return why, nil
		}
	}
	memory, err := readImage[*mm.MmEntry](filepath.Join(dir, fmt.Sprintf("mm-%d.img", p.PID)))
	if slices.ContainsFunc(memory, func(e *mm.MmEntry) bool { return e.GetDumpable() != 1 }) {
		why = "hides its memory (PR_SET_DUMPABLE)"
	}
	return why, err
}

// refusalOfThread says how the credentials of a thread differ from the user's. It returns "" if they match.
func (u *User) refusalOfThread(cores []*criucore.CoreEntry) string {
	known := false
	for _, core := range cores {
		c := core.GetThreadCore().GetCreds()
		if c == nil {
			continue
		}
		known = true
		for _, id := range []uint32{c.GetUid(), c.GetEuid(), c.GetSuid(), c.GetFsuid()} {
			if int(id) != u.UID {
				return fmt.Sprintf("runs as user %d", id)
			}
		}
		for _, id := range []uint32{c.GetGid(), c.GetEgid(), c.GetSgid(), c.GetFsgid()} {
			if int(id) != u.GID && !slices.Contains(u.Groups, int(id)) {
				return fmt.Sprintf("runs with group %d", id)
			}
		}
		if slices.ContainsFunc(c.GetCapPrm(), func(bits uint32) bool { return bits != 0 }) {
			return "has capabilities"
		}
	}
	if !known {
		return "has no user in the images"
	}
	return ""
}

// do calls f with the user's rights on files. These rights apply only in the goroutine that
// runs f. See credentials(7) and setfsuid(2).
func (u *User) do(f func() error) error {
	if rootless() && u.UID == os.Geteuid() {
		return f()
	}
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so no other goroutine runs with these rights
		err := dumpable.save()
		if err == nil {
			if err = u.become(); err == nil {
				err = f()
			}
			_, _ = unix.SetfsuidRetUid(os.Geteuid())
			if failed := dumpable.restore(); failed != nil {
				err = errors.Join(err, failed)
			}
		}
		result <- err
	}()
	return <-result
}

// dumpableFlag preserves the setting PR_SET_DUMPABLE. When a thread changes its user, the kernel
// makes the whole process non-dumpable. Calls of User.do may overlap, so the first one saves the
// setting, and the last one restores it.
type dumpableFlag struct {
	mu    sync.Mutex
	users int // how many calls of User.do are running
	saved int
}

var dumpable dumpableFlag

func (d *dumpableFlag) save() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users == 0 {
		if d.saved, err = unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0); err != nil {
			return err
		}
	}
	d.users++
	return nil
}

func (d *dumpableFlag) restore() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.users--; d.users > 0 || d.saved != 1 {
		return nil
	}
	return unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0)
}

// become changes the rights of this thread only. syscall.Setgroups and similar functions
// change all threads.
func (u *User) become() error {
	groups := make([]uint32, len(u.Groups), len(u.Groups)+1)
	for i, g := range u.Groups {
		groups[i] = uint32(g)
	}
	_, _, errno := syscall.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(unsafe.SliceData(groups))), 0)
	if errno != 0 {
		return os.NewSyscallError("setgroups", errno)
	}
	// These calls return the old id, and never an error. So we read the ids again to check
	// them.
	_, _ = unix.SetfsgidRetGid(u.GID)
	_, _ = unix.SetfsuidRetUid(u.UID)
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uid != u.UID || gid != u.GID {
		return fmt.Errorf("switch to user %d: %w", u.UID, syscall.EPERM)
	}
	return nil
}

// partSuffix is the suffix of the name of an unfinished file.
const partSuffix = ".part"

// userFile is a file that is made for a user. Its name ends in partSuffix until it is complete. We
// keep its directory open, so we use the same directory even if the user renames a part of the
// path.
type userFile struct {
	*os.File
	user *User
	dir  *os.File
	name string
}

// create creates and locks the unfinished file for path. If that file exists and is not locked, a
// killed process has left it, and create replaces it.
func (u *User) create(path string) (f *userFile, err error) {
	f = &userFile{user: u, name: filepath.Base(path)}
	err = u.do(func() error {
		if err := checkReplaceable(path); err != nil {
			return err
		}
		if f.dir, err = os.OpenFile(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY, 0); err != nil {
			return err
		}
		for range 3 {
			if retry, err := f.tryCreate(path); !retry {
				return err
			}
		}
		return fail(Temp, syscall.EBUSY, "other checkpoints create %s%s again and again", path, partSuffix)
	})
	if err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// tryCreate makes one attempt to create and lock the unfinished file.
func (f *userFile) tryCreate(path string) (retry bool, err error) {
	fd, err := unix.Openat(int(f.dir.Fd()), f.part(), unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err == unix.EEXIST {
		if err := f.removeLeftover(); err != nil && err != unix.ENOENT {
			return false, fail(Temp, syscall.EBUSY, "cannot replace the unfinished file %s%s: %w", path, partSuffix, err)
		}
		return true, nil
	}
	if err != nil {
		return false, &os.PathError{Op: "create", Path: path + partSuffix, Err: err}
	}
	if err = f.lock(fd); err == nil {
		f.File = os.NewFile(uintptr(fd), path)
		return false, nil
	}
	_ = unix.Close(fd)
	if err == unix.EWOULDBLOCK || err == unix.ENOENT {
		return true, nil // another checkpoint has mistaken our new file for a leftover, and is replacing it
	}
	return false, &os.PathError{Op: "lock", Path: path + partSuffix, Err: err}
}

// removeLeftover removes an existing unfinished file, unless another checkpoint has locked it.
func (f *userFile) removeLeftover() error {
	fd, err := f.openLeftover()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return f.remove(fd)
}

// remove locks and removes the unfinished file that is open at fd.
func (f *userFile) remove(fd int) error {
	if err := f.lock(fd); err != nil {
		return err
	}
	return unix.Unlinkat(int(f.dir.Fd()), f.part(), 0)
}

// openLeftover opens an existing unfinished file, so that it can be locked. On NFS, an exclusive
// lock needs a file that is open for writing (flock(2)). Elsewhere, the right to read is enough.
func (f *userFile) openLeftover() (fd int, err error) {
	const flags = unix.O_NOFOLLOW | unix.O_NONBLOCK | unix.O_CLOEXEC
	if fd, err = unix.Openat(int(f.dir.Fd()), f.part(), unix.O_RDWR|flags, 0); err == nil {
		return fd, nil
	}
	return unix.Openat(int(f.dir.Fd()), f.part(), unix.O_RDONLY|flags, 0)
}

// lock locks the unfinished file that is open at fd. It returns ENOENT if that file has meanwhile
// lost the name f.part(). A checkpoint may remove or rename an unfinished file only after locking
// it, so once lock has succeeded, the file keeps its name.
func (f *userFile) lock(fd int) error {
	if err := unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	var opened, named unix.Stat_t
	if err := unix.Fstat(fd, &opened); err != nil {
		return err
	}
	if err := unix.Fstatat(int(f.dir.Fd()), f.part(), &named, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	if opened.Dev != named.Dev || opened.Ino != named.Ino {
		return unix.ENOENT
	}
	return nil
}

func (f *userFile) part() string { return f.name + partSuffix }

// publish gives the file its final name. If sync is true, it syncs the file and its directory.
func (f *userFile) publish(sync bool) error {
	return f.user.do(func() error {
		if sync {
			if err := f.Sync(); err != nil {
				return err
			}
		}
		if err := unix.Renameat(int(f.dir.Fd()), f.part(), int(f.dir.Fd()), f.name); err != nil {
			return &os.PathError{Op: "rename the finished file to", Path: f.Name(), Err: err}
		}
		if !sync {
			return nil
		}
		dir, err := unix.Openat(int(f.dir.Fd()), ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err == unix.EACCES { // the user may write there but not read: sync the whole file system
			return unix.Syncfs(int(f.Fd()))
		}
		if err != nil {
			return err
		}
		defer unix.Close(dir)
		return unix.Fsync(dir)
	})
}

// discard removes the unfinished file. If our file already has its final name, discard removes
// nothing: a file with the name f.part() then belongs to another checkpoint.
func (f *userFile) discard() { _ = f.user.do(func() error { return f.remove(int(f.Fd())) }) }

func (f *userFile) close() { closeAll(f.File, f.dir) }
