package freezer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/settings/timespan"
	"golang.org/x/sys/unix"
)

// Errors for file systems, modelled on freezefs(2) of Tru64 UNIX. Callers other than root get
// ErrPermission.
var (
	// ErrNotSupported is returned when a file system cannot be frozen.
	ErrNotSupported = errors.New("the file system does not support freezing")
	// ErrNotMounted is returned when no file system is mounted at a path.
	ErrNotMounted = errors.New("not a mount point")
	// ErrNoMemory is returned when the kernel has too little memory to freeze or thaw.
	ErrNoMemory = errors.New("not enough memory")
	// ErrAlreadyFrozen is returned when any program has already frozen the file system.
	ErrAlreadyFrozen = errors.New("already frozen")
	// ErrNotFrozen is returned when there is nothing to thaw.
	ErrNotFrozen = errors.New("not frozen")
	// ErrOption is returned for invalid flags and timeouts.
	ErrOption = errors.New("invalid option")
	// ErrProtected is returned for file systems that must not be frozen. A file system is
	// protected if it contains /, /usr, /var, /run, /tmp or a swap file, or if a lockerd writes
	// to it. It is also protected if it contains a path from [Order].Protect or from the
	// environment variable FREEZER_PROTECT. The program that thaws must add the paths that it
	// needs, such as its log file, to Protect.
	ErrProtected = errors.New("this file system must not be frozen")
	// ErrUnknown is returned when neither the guards nor the kernel know whether a file system
	// is frozen.
	ErrUnknown = errors.New("cannot find out whether it is frozen")
)

// FSFlags select the operation of [FS]: exactly one of FSQuery, FSFreeze and FSThaw.
type FSFlags uint

// The values of [FSFlags].
const (
	FSQuery FSFlags = 1 << iota
	FSFreeze
	FSThaw
)

// maxSeconds is the longest timeout in seconds, about thirty years.
const maxSeconds = 1_000_000_000

// FS does what freezefs(2) of Tru64 UNIX does: it freezes or thaws the file system that is
// mounted at a directory, or says whether it is frozen. timeout, in seconds, applies only to
// FSFreeze: 0 means [DefaultFSTimeout], and less than 0 means no deadline. See [FreezeFS],
// [ThawFS] and [QueryFS].
func FS(ctx context.Context, mount string, flags FSFlags, timeout int) (frozen bool, err error) {
	switch flags {
	case FSQuery:
		s, err := QueryFS(mount)
		return s.Frozen, err
	case FSFreeze:
		if timeout > maxSeconds {
			return false, fmt.Errorf("%w: the timeout is %d seconds, and must be at most %d", ErrOption, timeout, maxSeconds)
		}
		_, err := FreezeFS(ctx, mount, time.Duration(max(timeout, -1))*time.Second)
		return err == nil, err
	case FSThaw:
		return false, ThawFS(ctx, mount)
	}
	return false, fmt.Errorf("%w: the flags are %#x, want FSQuery, FSFreeze or FSThaw", ErrOption, uint(flags))
}

// timeoutVariable is the environment variable with the seconds of [DefaultFSTimeout].
const timeoutVariable = "FREEZEFS_DEFAULT_TIMEOUT"

// DefaultFSTimeout is how long [FreezeFS] freezes a file system if the caller gives no
// timeout. It is the time, such as 90 or 5m, in the environment's FREEZEFS_DEFAULT_TIMEOUT; less
// than 0 means no deadline. If the variable is empty or 0, it is [DefaultTimeout].
func DefaultFSTimeout() (time.Duration, error) {
	text := os.Getenv(timeoutVariable)
	if text == "" {
		return DefaultTimeout, nil
	}
	d, err := timespan.Parse(text)
	if err != nil {
		return 0, fmt.Errorf("%w: %s=%q: %w", ErrOption, timeoutVariable, text, err)
	}
	if d == 0 {
		return DefaultTimeout, nil
	}
	return max(d, -time.Second), nil
}

// FreezeFS freezes the file system that is mounted at a directory, with all its other mounts
// and subvolumes, and returns when it is frozen. It stays frozen until [ThawFS] or until the
// timeout has passed, even if the calling process ends. A timeout of 0 means
// [DefaultFSTimeout], and less than 0 means no deadline. To freeze several file systems
// together, or to thaw when the requester ends, give [FileSystem] targets to a guard.
func FreezeFS(ctx context.Context, mount string, timeout time.Duration) (State, error) {
	if timeout == 0 {
		var err error
		if timeout, err = DefaultFSTimeout(); err != nil {
			return State{}, err
		}
	}
	o := Order{Targets: []Target{FileSystem(mount)}, Timeout: timeout, Detach: true}
	if err := o.Validate(); err != nil {
		return State{}, err
	}
	g, err := Start(ctx, "")
	if err != nil {
		return State{}, err
	}
	defer g.Close()
	if _, err := g.Freeze(ctx, o); err != nil {
		return State{}, err
	}
	s, err := g.State()
	if err != nil { // the caller would not know that the file system is frozen
		err = cmp.Or(g.Thaw(), err)
	}
	return s, err
}

// ThawFS thaws the file system that is mounted at a directory. If a guard has frozen it, the
// guard thaws everything in that freeze and ends. If that guard was killed, ThawFS thaws as
// [Recover] does. ThawFS also thaws a file system that another program has frozen, such as
// fsfreeze(8).
//
// The error is [ErrNotFrozen] if nothing was frozen. It is also ErrNotFrozen if another program
// had already thawed one file system of the guard's freeze. In that case ThawFS still thaws the
// other file systems.
func ThawFS(ctx context.Context, mount string) error {
	f, err := openAsRoot(mount)
	if errors.Is(err, ErrNotMounted) {
		return fmt.Errorf("%w%s", err, unmountedHint(mount))
	}
	if err != nil {
		return err
	}
	defer f.close()
	hadGuard, err := f.endGuards(ctx)
	if err != nil || hadGuard {
		// If there was a guard, its thaw has already made the ioctl FITHAW, so do not repeat it. A
		// device-mapper snapshot may have frozen the file system too, and its freeze shares a counter
		// with FIFREEZE (fs_bdev_freeze in fs/super.c). A second FITHAW could end the snapshot's
		// freeze.
		return err
	}
	if err := f.ioctl(fithaw); !errors.Is(err, unix.EINVAL) {
		return err
	}
	if f.frozenByKernel() {
		return nil
	}
	return fmt.Errorf("%s: %w", OneLine(mount), ErrNotFrozen)
}

// openAsRoot opens the file system at a mount point. It refuses users other than root.
func openAsRoot(mount string) (*fileSystem, error) {
	if os.Geteuid() != 0 {
		return nil, ErrPermission
	}
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return nil, err
	}
	return openFS(mounts, mount)
}

// endGuards ends all guards that have frozen the file system f. If a guard was killed, endGuards
// thaws from its journal. found is false if there was no guard, or if each guard ended by itself
// before endGuards reached it.
func (f *fileSystem) endGuards(ctx context.Context) (found bool, err error) {
	for until := time.Now().Add(guardPatience); ; time.Sleep(retryPause) {
		ours, err := journalsOf(Dir(), f)
		if err != nil || len(ours) == 0 {
			return found, err
		}
		if time.Now().After(until) {
			return true, fmt.Errorf("guard %d has not thawed %s within %v", ours[0].Guard.pid, OneLine(f.path), guardPatience)
		}
		if slices.ContainsFunc(ours, func(r record) bool { return r.lost }) {
			if _, err := Recover(""); err != nil {
				return true, err
			}
			found = true
			continue
		}
		g, err := Adopt("", ours[0].ID)
		switch {
		case guardHasEnded(err):
			continue // it has ended meanwhile, by itself
		case err != nil:
			return true, err
		}
		// Ignore the error if the guard has ended or was killed meanwhile. The next iteration
		// reads the journals again, and finds what is still frozen.
		if err := g.thawAdopted(ctx); err != nil && !guardHasEnded(err) && !errors.Is(err, ErrGuardLost) {
			return true, err
		}
		found = true
	}
}

// thawAdopted ends the freeze of an adopted guard. It also succeeds if something else has ended
// the freeze first: another program's request, the deadline, or the recovery after the guard was
// killed.
func (g *Guard) thawAdopted(ctx context.Context) error {
	stop := context.AfterFunc(ctx, g.Close)
	// Call g.thaw, not g.Thaw. If the guard has just ended and closed the connection, Thaw
	// would return ErrNotThawed. We check the journal instead: if it is gone, everything is thawed.
	err := g.thaw(thawPatience)
	switch {
	case !stop():
		return context.Cause(ctx)
	case errors.Is(err, ErrBroken):
		return fmt.Errorf("%w: %w", ErrNotFrozen, err)
	case !errors.Is(err, ErrNotThawed) && !hasJournal(g.dir, g.id):
		return nil
	}
	return err
}

// unmountedHint returns a hint for an error message if a guard has frozen a file system that
// used to be mounted at path. Otherwise it returns "".
func unmountedHint(path string) string {
	found, err := liveRecords(Dir())
	if err != nil {
		return ""
	}
	for i := range found {
		if slices.ContainsFunc(found[i].entries, func(e entry) bool { return e.kind == entryFS && e.path == path }) {
			return fmt.Sprintf("; guard %d has frozen the file system that was mounted there: to thaw it, run thawfs --id %s", found[i].Guard.pid, found[i].ID)
		}
	}
	return ""
}

// ThawID ends the freeze whose [State] has this ID. If its guard was killed, ThawID thaws in
// its place. Unlike ThawFS, ThawID takes no mount point. So it can thaw a file system that is no
// longer mounted anywhere (umount2(2) with MNT_DETACH). The error is [ErrNotFrozen] if there is
// no such freeze.
func ThawID(ctx context.Context, id string) error {
	if os.Geteuid() != 0 {
		return ErrPermission
	}
	g, err := Adopt("", id)
	if err == nil {
		err = g.thawAdopted(ctx)
	}
	if !guardHasEnded(err) {
		return err
	}
	done, err := Recover("")
	if slices.ContainsFunc(done, func(r Recovered) bool { return r.ID == id }) || err != nil {
		return err
	}
	return fmt.Errorf("%w: there is no freeze with the ID %s", ErrNotFrozen, OneLine(id))
}

// FSState says whether a file system is frozen, and by which program.
type FSState struct {
	Mount  string `json:"mount"`
	Type   string `json:"type"`
	Source string `json:"source"`
	Frozen bool   `json:"frozen"`
	// By describes the freeze if a guard has frozen the file system. If Frozen is true and By
	// is nil, another program has frozen the file system. If Frozen is false and By is set,
	// another program has thawed it.
	By *State `json:"by,omitempty"`
	// Lost is true if the guard in By was killed. [Recover] and [ThawFS] thaw what it left
	// frozen.
	Lost bool `json:"lost,omitempty"`
}

// QueryFS says whether the file system mounted at a directory is frozen. It changes nothing,
// with one exception: if the guard of the file system is stopped by a signal, QueryFS lets it run
// again in order to ask it. The guard then thaws if its deadline has passed. For ext2, ext3, ext4,
// xfs and btrfs, the kernel reveals the state. For other types, the state is known only if a guard
// has frozen the file system. Otherwise the error is [ErrUnknown], or [ErrNotSupported] if the type
// cannot be frozen.
func QueryFS(mount string) (FSState, error) {
	f, err := openAsRoot(mount)
	if err != nil {
		return FSState{}, err
	}
	defer f.close()
	return f.query(Dir())
}

// query is QueryFS for an open file system. dir is the directory of the journals.
func (f *fileSystem) query(dir string) (FSState, error) {
	s := FSState{Mount: f.path, Type: f.Type, Source: f.Source}
	ours, err := journalsOf(dir, f)
	freezing := false
	if err == nil && len(ours) > 0 && !ours[0].lost {
		// guardIsFreezing sends SIGCONT to a stopped guard, which thaws if its deadline has passed.
		if freezing = guardIsFreezing(dir, ours[0].ID); !freezing {
			ours, err = journalsOf(dir, f)
		}
	}
	if err != nil {
		return s, err
	}
	if len(ours) > 0 {
		by := ours[0].state()
		s.By, s.Lost, s.Frozen = &by, ours[0].lost, true
		// While a freeze is in progress, the kernel would block a probe until the freeze is
		// complete.
		if freezing || !s.Lost && !f.canProbe() {
			return s, nil
		}
	}
	frozen, err := f.probe()
	switch {
	case errors.Is(err, ErrUnknown) && s.Frozen:
	case err != nil:
		return s, fmt.Errorf("%s: %w", OneLine(f.path), err)
	case !frozen:
		s.Frozen = false
		// If a living guard still lists the file system in its journal, another program has
		// thawed it, and By stays set.
		if ours, err = journalsOf(dir, f); err != nil || s.Lost || len(ours) == 0 {
			s.By, s.Lost = nil, false
		}
	default:
		s.Frozen = true
	}
	return s, nil
}

// checkNotFrozen returns the state of a file system, and an error if it is frozen.
func (f *fileSystem) checkNotFrozen(dir string) (FSState, error) {
	s, err := f.query(dir)
	switch {
	case errors.Is(err, ErrUnknown):
		return s, nil
	case err != nil:
		return s, err
	case s.By != nil:
		return s, frozenByGuardError(f.path, s.By.Guard, !s.Frozen)
	case s.Frozen:
		return s, fmt.Errorf("%s: %w", OneLine(f.path), ErrAlreadyFrozen)
	}
	return s, nil
}

// guardIsFreezing reports whether a guard may still be in the middle of freezing. A guard
// answers Guard.State with an error until everything is frozen. So the result is true after any
// error, except one that shows that the freeze has ended.
func guardIsFreezing(dir, id string) bool {
	g, err := Adopt(dir, id)
	if err == nil {
		_, err = g.State()
		g.Close()
	}
	return err != nil && !guardHasEnded(err) && !errors.Is(err, ErrDeadline) && !errors.Is(err, ErrGuardLost) && !errors.Is(err, ErrBroken)
}

// guardHasEnded reports whether a connection to a guard has failed because the guard has ended.
func guardHasEnded(err error) bool {
	return errors.Is(err, ErrThawed) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED)
}

// SurveyFS lists the file systems of an order, with their states, in the sequence in which
// they would be frozen. If the freeze would fail, SurveyFS returns the same error, as far as that
// can be known in advance. It freezes nothing, but may wake a stopped guard, as [QueryFS] does.
func SurveyFS(o Order) ([]FSState, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 {
		return nil, ErrPermission
	}
	h := fsHolding{targets: o.Targets}
	defer h.release()
	if err := h.open(&host{order: &o}); err != nil {
		return nil, err
	}
	var all []FSState
	for _, f := range h.systems {
		s, err := f.checkNotFrozen(Dir())
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}
