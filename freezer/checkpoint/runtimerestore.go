package checkpoint

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// runtimeRestore creates a job's runtime files for one restart. Every user can write to their
// directories. So it works with the rights of each file's owner, and refuses links.
//
// Files in shmDir stay after a failed restart, as they do after a job is killed.
type runtimeRestore struct {
	locked   []*os.File // flock(2) keeps a simultaneous restart from using them too
	counters []waitingFile
	users    map[fileID]int // see shmUsers; nil until it is needed
}

// waitingFile has a JVM's counters under a temporary name. A JVM that starts meanwhile would remove
// the file from its real directory, because its process does not exist yet.
type waitingFile struct {
	RuntimeFile
	temporary string
}

// waitingDir returns the directory for the temporary name of a JVM's counters. That is the one above their own,
// unless their own has another file system, as in the namespaces of a continued job. No other JVM starts there.
func waitingDir(path string) string {
	own := filepath.Dir(path)
	here, errHere := os.Lstat(own)
	above, errAbove := os.Stat(filepath.Dir(own))
	if cmp.Or(errHere, errAbove) == nil && idOf(here).device != idOf(above).device {
		return own
	}
	return filepath.Dir(own)
}

func (f RuntimeFile) asOwner(do func() error) error { return (&User{UID: f.UID, GID: f.GID}).do(do) }

// isOnlyMemory reports whether a path is a semaphore or an unnamed SharedMemory of Python. Any other
// file in shmDir may have a user's data, and is never overwritten.
func isOnlyMemory(path string) bool {
	return strings.HasPrefix(path, shmDir+"/sem.") || strings.HasPrefix(path, shmDir+"/psm_")
}

// create creates the files from their parts in images. It returns the relocations with which CRIU
// finds all files. The caller calls finish, also after an error.
func (r *runtimeRestore) create(files []RuntimeFile, images string, given []Relocation) (all []Relocation, err error) {
	for _, f := range files {
		old, part := f.Path, filepath.Join(images, f.Part)
		f.Path = relocate(old, given)
		switch {
		case f.Part == "":
			err = f.asOwner(func() error { return f.makeDir(f.Path, f.Mode) })
		case javaCounters.MatchString(old):
			temporary := filepath.Join(waitingDir(f.Path), ".hsperfdata-"+rand.Text())
			r.counters = append(r.counters, waitingFile{f, temporary})
			all = append(all, Relocation{old, temporary})
			err = f.createAt(temporary, part)
		case isOnlyMemory(old):
			err = r.overwrite(f, part)
		default:
			if err = f.createAt(f.Path, part); errors.Is(err, fs.ErrExist) {
				err = f.checkExisting(f.Path, 0)
			}
		}
		if err != nil {
			return nil, classify(err, fmt.Sprintf("restore %q", f.Path))
		}
	}
	return append(all, given...), nil
}

// finish ends the restart. If the job runs with its old pids, each JVM's counters get their name
// back. A JVM works without that name; only jps(1) and jstat(1) miss it.
func (r *runtimeRestore) finish(hasOldPIDs bool) {
	closeAll(r.locked...)
	for _, f := range r.counters {
		_ = f.asOwner(func() error {
			if hasOldPIDs && f.makeDir(filepath.Dir(f.Path), 0o755) == nil && os.Rename(f.temporary, f.Path) == nil {
				return nil
			}
			return os.Remove(f.temporary)
		})
	}
}

func (f RuntimeFile) makeDir(path string, mode fs.FileMode) error {
	if err := os.Mkdir(path, mode.Perm()); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return f.checkExisting(path, fs.ModeDir)
}

// checkExisting returns an error if path exists, and cannot be left from the job.
func (f RuntimeFile) checkExisting(path string, kind fs.FileMode) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return f.checkInfo(info, kind)
}

func (f RuntimeFile) checkInfo(info fs.FileInfo, kind fs.FileMode) error {
	if st := info.Sys().(*syscall.Stat_t); info.Mode().Type() != kind || int(st.Uid) != f.UID || !info.IsDir() && st.Nlink > 1 {
		return fail(Env, syscall.EEXIST, "the job needs the name %q, but a link or a foreign file has it: remove that, or restart on another host", f.Path)
	}
	return nil
}

func (f RuntimeFile) open(path string, flags int) (file *os.File, err error) {
	err = f.asOwner(func() (err error) {
		file, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK|flags, 0o600)
		return err
	})
	return file, err
}

func (f RuntimeFile) createAt(path, part string) error {
	to, err := f.open(path, os.O_EXCL)
	if err != nil {
		return err
	}
	if err = cmp.Or(f.fill(to, part), to.Close()); err != nil {
		_ = f.asOwner(func() error { return os.Remove(path) }) // the next restart would take it as it is
	}
	return err
}

// overwrite creates the file, or resets the one that the job has left behind. The job may have run
// on after the checkpoint, and a semaphore's later value does not fit the saved memory.
func (r *runtimeRestore) overwrite(f RuntimeFile, part string) error {
	to, err := f.open(f.Path, 0)
	if err != nil {
		return cmp.Or(f.checkExisting(f.Path, 0), err)
	}
	r.locked = append(r.locked, to)
	info, err := to.Stat()
	if err != nil {
		return err
	}
	if err := f.checkInfo(info, 0); err != nil {
		return err
	}
	if unix.Flock(int(to.Fd()), unix.LOCK_EX|unix.LOCK_NB) == unix.EWOULDBLOCK {
		return fail(Temp, syscall.EBUSY, "another restart of the job uses %q: run the second copy on another host", f.Path)
	}
	if r.users == nil && info.Size() > 0 {
		all, err := readTable()
		if err != nil {
			return err
		}
		r.users = shmUsers(all, nil)
	}
	if pid := r.users[idOf(info)]; pid != 0 {
		return fail(Temp, syscall.EBUSY, "process %d uses the job's semaphore or shared memory %q: wait for its end, or restart on another host", pid, f.Path)
	}
	return f.fill(to, part)
}

func (f RuntimeFile) fill(to *os.File, part string) error {
	from, err := os.Open(part)
	if err != nil {
		return err
	}
	defer from.Close()
	size, err := io.Copy(to, from)
	if err != nil {
		return err
	}
	return cmp.Or(to.Truncate(size), to.Chmod(f.Mode.Perm()))
}
