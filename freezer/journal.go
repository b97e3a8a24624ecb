package freezer

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// A journal lists what a guard has frozen, so that another process can thaw it. The journal is
// a file in a directory in memory. The guard writes each line before taking the step that the
// line describes. As long as the guard lives, it keeps an exclusive lock on the journal (flock(2)).
// If another process gets that exclusive lock, the guard is dead, and that process must thaw.
//
// The first line is a [record], in JSON. Each other line has one of these forms. The text on
// the right says how to thaw, or what the line means:
//
//	pid NUMBER START                send SIGCONT to the process with this pid and start time
//	cgroup INODE "PATH"             write 0 to the cgroup.freeze of this cgroup
//	fs DEVICE "TYPE SOURCE" "PATH"  thaw this file system (FITHAW)
//	since NANOS                     the freeze began at this time, counted from 1970
//	until NANOS                     the new deadline, on CLOCK_BOOTTIME; 0 for never
//
// The lines are undone from the last to the first. An incomplete last line is ignored: its
// step was never taken.
type journal struct {
	file *os.File
	path string
	rec  record
}

// record is a parsed journal. The exported fields come from the first line. A later "since" or
// "until" line overwrites Since or Until. Every other line is added to the field entries.
type record struct {
	Version   int           `json:"version"`
	ID        string        `json:"id"`
	Boot      string        `json:"boot"`  // the kernel's boot ID (random(4))
	PIDNS     uint64        `json:"pidns"` // inode of the pid namespace that the pids belong to
	Guard     process       `json:"guard"`
	Requester process       `json:"requester"`
	Detach    bool          `json:"detach"`
	Lease     time.Duration `json:"lease,omitempty"` // as in the Order
	Targets   []Target      `json:"targets"`
	Since     time.Time     `json:"since,omitzero"` // zero before the freeze begins
	Until     time.Duration `json:"until"`          // on CLOCK_BOOTTIME; 0 is never

	entries []entry
	unseen  bool // the guard is in a pid namespace that cannot be seen from ours
	lost    bool // the guard was killed
	damaged bool // only a part could be read
}

// process identifies a process within one boot and pid namespace, even if its pid is reused.
type process struct {
	pid   int32
	start uint64 // start time, in clock ticks since boot
}

func (p process) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%d.%d", p.pid, p.start), nil }

func (p *process) UnmarshalText(text []byte) error {
	pid, start, _ := bytes.Cut(text, []byte("."))
	n, err1 := strconv.ParseInt(string(pid), 10, 32)
	s, err2 := strconv.ParseUint(string(start), 10, 64)
	if err1 != nil || err2 != nil || n < 1 {
		return fmt.Errorf("%q is not a pid with a start time", text)
	}
	p.pid, p.start = int32(n), s
	return nil
}

// entry is a line of a journal.
type entry struct {
	kind  string
	pid   int32
	start uint64
	inode uint64 // a cgroup's inode number, or a file system's device number
	path  string
	nanos int64 // the time, for entrySince and entryUntil

	source string // for a file system: its type and its source, such as a device
}

const (
	entryPID    = "pid"
	entryCgroup = "cgroup"
	entryFS     = "fs"
	entrySince  = "since"
	entryUntil  = "until"

	journalVersion = 1
	journalSuffix  = ".journal"
	socketSuffix   = ".sock"

	maxJournal     = 64 << 20 // bytes: enough for a million processes
	maxJournalLine = 256 << 10
)

func (e entry) append(b []byte) []byte {
	switch e.kind {
	case entryPID:
		return fmt.Appendf(b, "%s %d %d\n", e.kind, e.pid, e.start)
	case entryCgroup:
		return fmt.Appendf(b, "%s %d %q\n", e.kind, e.inode, e.path)
	case entryFS:
		return fmt.Appendf(b, "%s %d %q %q\n", e.kind, e.inode, e.source, e.path)
	default:
		return fmt.Appendf(b, "%s %d\n", e.kind, e.nanos)
	}
}

var errJournal = errors.New("damaged journal")

// parseEntry reads one line of a journal, except the first.
func parseEntry(line string) (e entry, err error) {
	kind, rest, _ := strings.Cut(line, " ")
	e.kind = kind
	switch kind {
	case entryPID: // without Sscanf, which is slow for thousands of processes
		var p process
		err = p.UnmarshalText([]byte(strings.Replace(strings.TrimSuffix(rest, "\n"), " ", ".", 1)))
		e.pid, e.start = p.pid, p.start
	case entryCgroup:
		_, err = fmt.Sscanf(rest, "%d %q\n", &e.inode, &e.path)
	case entryFS:
		_, err = fmt.Sscanf(rest, "%d %q %q\n", &e.inode, &e.source, &e.path)
	case entrySince, entryUntil:
		_, err = fmt.Sscanf(rest, "%d\n", &e.nanos)
	default:
		err = errors.New("unknown kind of line, perhaps from another version")
	}
	if err != nil {
		return e, fmt.Errorf("%w: line %.80q: %w", errJournal, strings.TrimSuffix(line, "\n"), err)
	}
	return e, nil
}

// readRecord reads a journal. If the error is errJournal, it also returns the part that it
// could read.
func readRecord(r io.Reader) (rec record, err error) {
	in := bufio.NewReaderSize(io.LimitReader(r, maxJournal), maxJournalLine)
	for first := true; ; first = false {
		line, rerr := in.ReadSlice('\n')
		if rerr == io.EOF {
			if first {
				return rec, fmt.Errorf("%w: it is empty", errJournal)
			}
			return rec, err
		}
		if rerr != nil {
			return rec, errors.Join(err, fmt.Errorf("%w: %w", errJournal, rerr))
		}
		if first {
			if jerr := json.Unmarshal(line, &rec); jerr != nil {
				return rec, fmt.Errorf("%w: %w", errJournal, jerr)
			}
			switch {
			case rec.Version != journalVersion:
				return rec, fmt.Errorf("%w: it has version %d, want %d", errJournal, rec.Version, journalVersion)
			case rec.Guard.pid < 1 || rec.Requester.pid < 1:
				return rec, fmt.Errorf("%w: it has no guard or no requester", errJournal)
			}
			continue
		}
		e, perr := parseEntry(string(line))
		switch {
		case perr != nil && err == nil:
			err = perr
		case perr != nil:
		case e.kind == entrySince:
			rec.Since = time.Unix(0, e.nanos)
		case e.kind == entryUntil:
			rec.Until = time.Duration(e.nanos)
		default:
			rec.entries = append(rec.entries, e)
		}
	}
}

// marshalRecord returns the first line of a journal.
func marshalRecord(r *record) ([]byte, error) {
	text, err := json.Marshal(r)
	return append(text, '\n'), err
}

// heldError returns the ErrHeld for a target that the guard of r has already frozen.
func (r *record) heldError() error {
	text := "without a deadline"
	if r.Until > 0 {
		text = "until " + timeOfDay(r.Until).Format(time.TimeOnly)
	}
	return fmt.Errorf("%w (pid %d), %s", ErrHeld, r.Guard.pid, text)
}

// createJournal starts the journal of a guard.
func createJournal(dir string, rec record) (*journal, error) {
	var id [8]byte
	_, _ = rand.Read(id[:]) // it never fails
	rec.Version, rec.ID = journalVersion, hex.EncodeToString(id[:])
	j := &journal{path: filepath.Join(dir, rec.ID+journalSuffix), rec: rec}
	first, err := marshalRecord(&rec)
	if err != nil {
		return nil, err
	}
	if j.file, err = createLocked(j.path, first); err != nil {
		return nil, fmt.Errorf("start a journal: %w", err)
	}
	return j, nil
}

// createLocked creates a file and locks it (flock(2)). The file gets its name only after it is
// locked and written. So if another process finds the file unlocked, the process that created
// the file has ended.
func createLocked(path string, text []byte) (*os.File, error) {
	f, err := os.OpenFile(filepath.Dir(path), os.O_RDWR|os.O_APPEND|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}) // see hasLiveGuard
	}
	if err == nil {
		_, err = f.Write(text)
	}
	if err == nil {
		link := fmt.Sprintf("/proc/self/fd/%d", f.Fd())
		err = unix.Linkat(unix.AT_FDCWD, link, unix.AT_FDCWD, path, unix.AT_SYMLINK_FOLLOW)
	}
	if err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}

// note appends entries to the journal.
func (j *journal) note(entries ...entry) error {
	var text []byte
	for _, e := range entries {
		text = e.append(text)
	}
	if _, err := j.file.Write(text); err != nil {
		return fmt.Errorf("write the journal: %w", err)
	}
	return nil
}

// remove deletes the journal. Call it only when everything is thawed. If the journal cannot be
// deleted, the next recovery tries again.
func (j *journal) remove() {
	_ = os.Remove(j.path)
	_ = j.file.Close()
}

// hasJournal reports whether the journal of a freeze still exists. If it does not, everything in
// that freeze is thawed.
func hasJournal(dir, id string) bool {
	_, err := os.Stat(filepath.Join(dir, id+journalSuffix))
	return !errors.Is(err, os.ErrNotExist)
}

// ensureDir creates the directory for journals if it is missing, and returns its path. It checks
// that only our user has access, and that the directory is in memory. If it were on a disk, the
// guard could freeze that file system and then block on a write to its own journal. Nothing
// would ever be thawed.
func ensureDir(dir string) (_ string, err error) {
	if !filepath.IsAbs(dir) {
		return "", fmt.Errorf("%w: the directory for journals must be an absolute path, and is %q", ErrOrder, dir)
	}
	switch merr := os.Mkdir(dir, 0o700); {
	case merr == nil:
		defer func() {
			if err != nil {
				_ = os.Remove(dir)
			}
		}()
	case !errors.Is(merr, os.ErrExist):
		return "", fmt.Errorf("create the directory for journals: %w", merr)
	}
	var st unix.Stat_t
	var fs unix.Statfs_t
	if err := errors.Join(unix.Lstat(dir, &st), unix.Statfs(dir, &fs)); err != nil {
		return "", fmt.Errorf("check the directory for journals, %s: %w", dir, err)
	}
	switch {
	case st.Mode&unix.S_IFMT != unix.S_IFDIR || int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0:
		return "", fmt.Errorf("%s must be a directory that belongs to user %d and has the mode 0700", dir, os.Geteuid())
	case fs.Type != unix.TMPFS_MAGIC && fs.Type != unix.RAMFS_MAGIC:
		return "", fmt.Errorf("%s is not in memory (tmpfs): set %s to a directory that is", dir, dirVariable)
	}
	return dir, nil
}

// dirVariable is the environment variable with the directory for journals.
const dirVariable = "FREEZER_RUN"

// Dir is the directory for journals. It is the environment's FREEZER_RUN if that is set.
// Otherwise it is /run/freezer, or /dev/shm/freezer if /dev/shm is in memory and /run is not.
func Dir() string {
	if dir := os.Getenv(dirVariable); dir != "" {
		return dir
	}
	places := []string{"/run", "/dev/shm"}
	for _, place := range places {
		var fs unix.Statfs_t
		if unix.Statfs(place, &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
			return filepath.Join(place, "freezer")
		}
	}
	return filepath.Join(places[0], "freezer")
}

// liveRecords reads the journals in a directory, and leaves out damaged ones and those of dead
// guards. It includes guards in other pid namespaces, because all namespaces share cgroups and
// file systems.
func liveRecords(dir string) ([]record, error) {
	all, err := journals(dir)
	return slices.DeleteFunc(all, func(r record) bool { return r.lost || r.damaged }), err
}

// listFiles returns the paths of the files in dir whose names end with suffix. The list is empty
// if dir is missing, or if the caller is not allowed to read it. Unlike [filepath.Glob],
// listFiles returns all other errors. Otherwise a program that is out of descriptors would
// conclude that nothing is frozen.
func listFiles(dir, suffix string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the freezes: %w", err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), suffix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths, nil
}

// journals reads all journals of this boot in a directory.
func journals(dir string) (found []record, err error) {
	paths, err := listFiles(dir, journalSuffix)
	for _, path := range paths {
		f, err := os.Open(path)
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission) {
			continue // it has been removed, or only root may read it
		}
		if err != nil {
			return nil, fmt.Errorf("open a journal: %w", err)
		}
		// A living guard holds the lock. We try a shared lock, so that several callers can
		// check at the same time without hindering each other.
		lost := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) == nil
		rec, err := readRecord(f)
		if (err == nil || errors.Is(err, errJournal)) && rec.Boot == bootID() {
			rec.lost, rec.damaged = lost, err != nil
			rec.locate(f)
			found = append(found, rec)
		}
		_ = f.Close()
	}
	return found, err
}

// lockIfOrphaned tries to lock a journal, and reports whether it has succeeded. Success means
// that the guard of the journal has ended. After a failure, the guard may be alive, or another
// process may be reading or recovering the journal. lockIfOrphaned works in the same way for
// the file of a hookRun.
func lockIfOrphaned(f *os.File) bool {
	return unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil
}

// lockDir locks the directory of the journals. Until the caller calls unlock, other guards can
// neither open their targets nor freeze.
func lockDir(ctx context.Context, dir string) (unlock func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	for until := time.Now().Add(DefaultWithin); ; time.Sleep(retryPause) {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return func() { _ = f.Close() }, nil
		case err != unix.EAGAIN && err != unix.EINTR:
			err = fmt.Errorf("lock %s: %w", dir, err)
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case time.Now().After(until):
			err = &kindError{kind: ErrHeld, text: fmt.Sprintf("another guard has been opening or freezing its targets for more than %v: try again later", DefaultWithin)}
		default:
			continue
		}
		_ = f.Close()
		return nil, err
	}
}
