package freezer

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// Recovered describes a freeze whose guard was killed. Another process has thawed it, with the help of
// the guard's journal: the file that lists what the guard has frozen.
type Recovered struct {
	ID        string    `json:"id"`
	Guard     int       `json:"guard"`          // the guard's pid
	Since     time.Time `json:"since,omitzero"` // zero if the freeze had not begun
	Processes int       `json:"processes"`      // how many processes were still alive, and were continued
	Cgroups   int       `json:"cgroups"`
	// FileSystems counts the file systems that were still frozen.
	FileSystems int `json:"filesystems,omitempty"`
}

func (r *Recovered) thawedAnything() bool { return r.Processes+r.Cgroups+r.FileSystems > 0 }

// String briefly describes what was thawed.
func (r *Recovered) String() string {
	var parts []string
	count := func(n int, one, more string) {
		if n > 0 {
			parts = append(parts, plural(n, one, more))
		}
	}
	count(r.Processes, "process", "processes")
	count(r.Cgroups, "cgroup", "cgroups")
	count(r.FileSystems, "file system", "file systems")
	if len(parts) == 0 {
		return "nothing"
	}
	return strings.Join(parts, ", ")
}

func plural(n int, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return strconv.Itoa(n) + " " + more
}

// Recover reads the journals in the directory dir, and thaws everything that was left frozen when a
// guard was killed. If dir is "", it uses [Dir]. It thaws the file systems and cgroups of guards in
// any pid namespace. It continues processes only for guards in our own namespace, since other pids
// mean nothing here. It does not signal a process that has reused the pid of a frozen one.
// Journals of other boots are removed. A damaged journal is removed after its readable part
// has been undone, and the error says so. If something cannot be thawed, it stays in its
// journal.
func Recover(dir string) (done []Recovered, err error) {
	if dir == "" {
		dir = Dir()
	}
	if _, serr := os.Stat(dir); errors.Is(serr, os.ErrNotExist) {
		return nil, nil
	}
	if dir, err = ensureDir(dir); err != nil {
		return nil, err
	}
	paths, err := listFiles(dir, journalSuffix)
	for _, path := range paths {
		r, rerr := recoverOne(path)
		if r != nil {
			done = append(done, *r)
		}
		err = errors.Join(err, rerr)
	}
	return done, err
}

// recoverOne undoes one journal if its guard has ended. It returns nil, nil if there is nothing
// to do: the guard is alive, another process has removed the journal, or all that remains in the
// journal are processes of another pid namespace. If this call removes the journal, the result
// is not nil, even if nothing was left to thaw.
func recoverOne(path string) (*Recovered, error) {
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("open a journal: %w", err)
	}
	defer f.Close()
	if locked, err := lockForRecovery(f); !locked {
		return nil, err
	}
	rec, err := readRecord(f)
	if err != nil && !errors.Is(err, errJournal) {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	r := &Recovered{ID: rec.ID, Guard: int(rec.Guard.pid), Since: rec.Since}
	if rec.Boot == bootID() {
		left, uerr := undo(&rec, r)
		if len(left) > 0 {
			if len(left) < len(rec.entries) {
				// Remove the thawed entries. Otherwise, if another program freezes the same
				// targets in the meantime, a later recovery would undo that program's freeze.
				uerr = errors.Join(uerr, rec.shorten(path, left))
			}
			if uerr == nil && !r.thawedAnything() {
				return nil, nil
			}
			return r, uerr // the journal stays
		}
	}
	if err != nil {
		err = fmt.Errorf("%s was removed after all readable lines were undone: %w", path, err)
	}
	_ = os.Remove(strings.TrimSuffix(path, journalSuffix) + socketSuffix)
	return r, errors.Join(err, os.Remove(path))
}

// lockForRecovery locks a journal whose guard has ended. It returns false if the guard may be alive,
// or if another process has recovered the journal meanwhile.
func lockForRecovery(f *os.File) (locked bool, err error) {
	for until := time.Now().Add(DefaultWithin); !lockIfOrphaned(f); {
		if hasLiveGuard(f) {
			return false, nil
		}
		if time.Now().After(until) {
			return false, fmt.Errorf("another process is thawing what %s lists, and has not finished within %v: try again later", f.Name(), DefaultWithin)
		}
		// Another process is recovering this journal. Wait until it has finished.
		time.Sleep(retryPause)
	}
	var st unix.Stat_t
	err = unix.Fstat(int(f.Fd()), &st)
	return err == nil && st.Nlink > 0, err
}

// hasLiveGuard reports whether the guard of a journal is alive. The journal's flock(2) lock is
// no proof of that, because readers and recovering processes take it too. So a guard also takes
// an open file description lock (fcntl_locking(2)), which no other process takes. That lock is
// visible from every pid namespace.
func hasLiveGuard(f *os.File) bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) != nil || lock.Type != unix.F_UNLCK
}

// undo undoes the entries of a journal in reverse order. It returns the entries that remain. An
// entry remains if it could not be undone: the returned error then includes the reason. An entry
// also remains if its process is in another pid namespace, but that is not an error.
func undo(rec *record, r *Recovered) (left []entry, failed error) {
	if err := procfs.Check(); err != nil {
		return rec.entries, err
	}
	dead := rec.foreign() && isEmptyNamespace(rec.PIDNS) // all processes of the journal have ended
	for _, e := range slices.Backward(rec.entries) {
		switch {
		case e.kind == entryPID && dead:
		case e.kind == entryPID && rec.foreign():
			left = append(left, e)
		default:
			if err := e.undo(r); err != nil {
				failed = errors.Join(failed, err)
				left = append(left, e)
			}
		}
	}
	slices.Reverse(left)
	return left, failed
}

// undo undoes one entry.
func (e *entry) undo(r *Recovered) error {
	switch e.kind {
	case entryPID:
		pidfd, err := process{e.pid, e.start}.open(0)
		if procfs.Gone(err) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("open process %d: %w", e.pid, err)
		}
		defer unix.Close(pidfd)
		if err := unix.PidfdSendSignal(pidfd, unix.SIGCONT, nil, 0); err != nil && err != unix.ESRCH {
			return fmt.Errorf("continue process %d: %w", e.pid, err)
		}
		r.Processes++
	case entryCgroup:
		c, err := openCgroup(e.path, nil)
		if errors.Is(err, ErrNoTarget) {
			return nil
		}
		if err != nil {
			return err
		}
		defer c.release()
		if c.mustThaw = c.inode == e.inode; c.mustThaw {
			if err := c.thaw(); err != nil {
				return err
			}
			r.Cgroups++
		}
	case entryFS:
		thawed, err := undoFS(e)
		if err != nil {
			return err
		}
		if thawed {
			r.FileSystems++
		}
	}
	return nil
}

// shorten rewrites a journal with only the entries that are still to be undone. The caller
// holds the journal's lock.
func (r *record) shorten(path string, left []entry) error {
	text, err := marshalRecord(r)
	if err != nil {
		return err
	}
	for _, e := range left {
		text = e.append(text)
	}
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		return fmt.Errorf("rewrite a journal: %w", err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		return fmt.Errorf("rewrite a journal: %w", err)
	}
	return nil
}
