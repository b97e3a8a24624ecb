package freezer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	// ErrPermission is returned to callers without permission to freeze: this requires root.
	ErrPermission = errors.New("only root may freeze")
	// ErrOrder is returned for an invalid order.
	ErrOrder = errors.New("invalid order")
	// ErrNoTarget is returned when there is no such process, session or cgroup.
	ErrNoTarget = errors.New("target not found")
	// ErrSelf is returned when an order would freeze a process that is needed for the thaw.
	ErrSelf = errors.New("the order would freeze a process that is needed for the thaw")
	// ErrUnstoppable is returned when a process did not stop, and the order does not allow a
	// partial freeze. The Report lists the processes that did not stop.
	ErrUnstoppable = errors.New("cannot stop all processes")
	// ErrRestless is returned when processes kept starting or ending until the order's time
	// limit, Within, had passed.
	ErrRestless = errors.New("cannot stop all processes in time, because processes keep starting or ending")
	// ErrHeld is returned when another guard has already frozen a process or a cgroup of the
	// order, or has kept the directory for journals locked for too long.
	ErrHeld = errors.New("already frozen by another guard")
	// ErrGuardLost is returned when the guard has been killed. If err == ErrGuardLost, everything
	// is thawed. If err only wraps ErrGuardLost, something may still be frozen, and the text of
	// err says why.
	ErrGuardLost = errors.New("the guard was killed")
	// ErrDeadline is returned when the guard has thawed because the deadline had passed.
	ErrDeadline = errors.New("thawed because the timeout has passed")
	// ErrLease is returned when the guard has thawed because the order's Lease has passed
	// without a message from the requester.
	ErrLease = errors.New("thawed because the requester has sent no renewal")
	// ErrThawed is returned when the freeze has already ended, and no other error gives the
	// reason.
	ErrThawed = errors.New("already thawed")
	// ErrBroken is returned when another program has thawed some of the targets during the
	// freeze. The guard has thawed the rest.
	ErrBroken = errors.New("thawed too early by another program")
	// ErrNotThawed is returned when something may still be frozen. If the thaw has failed, the
	// journal stays, and the next call of [Start] or [Recover] tries again.
	ErrNotThawed = errors.New("cannot thaw everything")
)

// codes maps the error codes of the wire protocol to errors.
var codes = map[string]error{
	"permission":  ErrPermission,
	"order":       ErrOrder,
	"target":      ErrNoTarget,
	"self":        ErrSelf,
	"unstoppable": ErrUnstoppable,
	"restless":    ErrRestless,
	"held":        ErrHeld,
	"deadline":    ErrDeadline,
	"lease":       ErrLease,
	"thawed":      ErrThawed,
	"broken":      ErrBroken,
	"not thawed":  ErrNotThawed,

	"not supported":  ErrNotSupported,
	"not mounted":    ErrNotMounted,
	"no memory":      ErrNoMemory,
	"already frozen": ErrAlreadyFrozen,
	"protected":      ErrProtected,
}

const (
	// DefaultTimeout is the time from an order until the thaw, if Order.Timeout is 0.
	DefaultTimeout = time.Minute
	// DefaultPatience is how long a process may stay in uninterruptible sleep after SIGSTOP.
	// A wait for a disk normally ends sooner.
	DefaultPatience = 500 * time.Millisecond

	// DefaultWithin limits how long it may take to stop all processes. It is long enough for a
	// machine whose processors are all busy. A longer limit would do harm, because a
	// half-frozen machine is unusable.
	DefaultWithin = 10 * time.Second

	// maxWithin is the largest Patience and Within of an order.
	maxWithin = time.Minute
	// maxLease is the largest Lease of an order.
	maxLease = time.Hour
	// maxTargets limits the targets of an order, and the pids in each target.
	maxTargets = 4096
	// maxNamed limits the processes that a Report lists by name.
	maxNamed = 100
)

// Order says what a guard is to freeze, and for how long.
type Order struct {
	// Targets are frozen from first to last, and thawed in reverse. There are two exceptions.
	// All process targets (the machine, trees, sessions, single processes) are frozen together,
	// at the position of the first of them. File systems are always frozen last, the most
	// recently mounted one first.
	Targets []Target `json:"targets"`
	// Except lists processes that must not be stopped, besides those that a guard never stops.
	Except []int `json:"except,omitempty"`
	// Ancestors allows the guard to freeze the ancestors of the requester.
	Ancestors bool `json:"ancestors,omitempty"`
	// Partial lets the freeze succeed even if some processes do not stop. The Report lists
	// them.
	Partial bool `json:"partial,omitempty"`
	// Timeout is the time from the order until the guard thaws by itself, measured on
	// CLOCK_BOOTTIME. 0 means DefaultTimeout. Less than 0 means no deadline.
	Timeout time.Duration `json:"timeout,omitempty"`
	// Detach lets the freeze last until its deadline, even if the requester ends before.
	Detach bool `json:"detach,omitempty"`
	// Lease is how long the guard waits for a message from the requester. After that it thaws,
	// because the requester may hang or be stopped. The time is measured on CLOCK_BOOTTIME,
	// from the order and again from each [Guard.Renew]. 0 means no lease: the requester need not
	// send messages.
	Lease time.Duration `json:"lease,omitempty"`
	// Patience is how long a process may stay in uninterruptible sleep after SIGSTOP before it
	// counts as unstoppable. For processes in other states, the time limit is the field Within.
	// The time limit to freeze a whole cgroup is Patience or one second, whichever is longer.
	// 0 means DefaultPatience.
	Patience time.Duration `json:"patience,omitempty"`
	// Within limits the time to stop processes by signals. Cgroups are limited by Patience, and
	// file systems take as long as the disk needs. 0 means DefaultWithin.
	Within time.Duration `json:"within,omitempty"`
	// Protect lists paths whose file systems must not be frozen, in addition to those that are
	// always protected: see [ErrProtected].
	Protect []string `json:"protect,omitempty"`
}

// Validate checks an order. The error is [ErrOrder].
func (o *Order) Validate() error {
	switch {
	case len(o.Targets) == 0:
		return fmt.Errorf("%w: it has no targets", ErrOrder)
	case len(o.Targets) > maxTargets || len(o.Except) > maxTargets || len(o.Protect) > maxTargets:
		return fmt.Errorf("%w: it has more than %d targets, exceptions or protected paths", ErrOrder, maxTargets)
	case o.Patience < 0 || o.Within < 0 || max(o.Patience, o.Within) > maxWithin:
		return fmt.Errorf("%w: the patience and the time limit of the freeze must be between 0 and %v", ErrOrder, maxWithin)
	case o.Lease < 0 || o.Lease > maxLease:
		return fmt.Errorf("%w: the lease is %v, and must be between 0 and %v", ErrOrder, o.Lease, maxLease)
	case o.Lease > 0 && o.Detach:
		return fmt.Errorf("%w: a detached freeze cannot have a lease, because its requester may end", ErrOrder)
	}
	for i := range o.Targets {
		if err := o.Targets[i].validate(); err != nil {
			return err
		}
	}
	return nil
}

func (o *Order) timeout() time.Duration  { return cmp.Or(o.Timeout, DefaultTimeout) }
func (o *Order) patience() time.Duration { return cmp.Or(o.Patience, DefaultPatience) }
func (o *Order) within() time.Duration   { return cmp.Or(o.Within, DefaultWithin) }

// Kind is a kind of target.
type Kind string

const (
	KindMachine   Kind = "machine"
	KindTree      Kind = "tree"
	KindSession   Kind = "session"
	KindProcesses Kind = "processes"
	KindCgroup    Kind = "cgroup"

	KindFileSystem Kind = "filesystem"
)

// Target is something to be frozen: see [Machine], [Tree], [Session], [Processes],
// [Cgroup] and [FileSystem].
type Target struct {
	Kind Kind   `json:"kind"`
	PIDs []int  `json:"pids,omitempty"` // exactly one for a tree or a session
	Path string `json:"path,omitempty"` // the cgroup's directory, or the file system's mount point
}

// Machine is every user process that /proc shows.
func Machine() Target { return Target{Kind: KindMachine} }

// Tree is a process and all its descendants. A process whose parent has ended belongs to the
// tree of the process that has adopted it.
func Tree(pid int) Target { return Target{Kind: KindTree, PIDs: []int{pid}} }

// Session is all processes of a session (setsid(2)).
func Session(sid int) Target { return Target{Kind: KindSession, PIDs: []int{sid}} }

// Processes are the listed processes, without their descendants.
func Processes(pids ...int) Target { return Target{Kind: KindProcesses, PIDs: pids} }

// Cgroup is a cgroup of version 2 and all cgroups below it, named by its directory.
func Cgroup(dir string) Target { return Target{Kind: KindCgroup, Path: dir} }

// FileSystem is the file system that is mounted at a directory, with all its other mounts,
// bind mounts and subvolumes. Processes that write to it wait until the thaw.
func FileSystem(mount string) Target { return Target{Kind: KindFileSystem, Path: mount} }

// String describes the target in error messages.
func (t Target) String() string {
	switch t.Kind {
	case KindMachine:
		return "all processes"
	case KindTree:
		return "the tree of " + joinPIDs(t.PIDs)
	case KindSession:
		return "session " + joinPIDs(t.PIDs)
	case KindProcesses:
		return "processes " + joinPIDs(t.PIDs)
	case KindCgroup:
		return "cgroup " + OneLine(t.Path)
	case KindFileSystem:
		return "file system " + OneLine(t.Path)
	}
	return string(t.Kind)
}

func joinPIDs(pids []int) string { return joinFirst(pids, strconv.Itoa, ",") }

// joinFirst joins the texts of the first eight elements of a list.
func joinFirst[T any](all []T, text func(T) string, separator string) string {
	var words []string
	for _, one := range all[:min(len(all), 8)] {
		words = append(words, text(one))
	}
	if len(all) > 8 {
		words = append(words, "...")
	}
	return strings.Join(words, separator)
}

func (t *Target) validate() error {
	wanted := 0
	switch t.Kind {
	case KindMachine:
	case KindTree, KindSession:
		wanted = 1
	case KindProcesses:
		wanted = max(1, min(len(t.PIDs), maxTargets))
	case KindCgroup, KindFileSystem:
		if !strings.HasPrefix(t.Path, "/") || len(t.Path) > 4096 || strings.ContainsAny(t.Path, "\x00") {
			return fmt.Errorf("%w: the path of a %s must be absolute, and have at most 4096 bytes: %.100q", ErrOrder, t.Kind, t.Path)
		}
	default:
		return fmt.Errorf("%w: unknown kind of target: %q", ErrOrder, t.Kind)
	}
	if len(t.PIDs) != wanted {
		return fmt.Errorf("%w: a target of kind %q cannot have %d pids", ErrOrder, t.Kind, len(t.PIDs))
	}
	if i := slices.IndexFunc(t.PIDs, func(pid int) bool { return pid < 1 || pid > 1<<31-1 }); i >= 0 {
		return fmt.Errorf("%w: %d is not a valid pid", ErrOrder, t.PIDs[i])
	}
	return nil
}

// Process describes a process in reports.
type Process struct {
	PID    int    `json:"pid"`
	Parent int    `json:"parent"`
	Start  uint64 `json:"start"` // clock ticks since boot
	State  string `json:"state"` // as in proc_pid_stat(5)
	Name   string `json:"name"`
	Why    string `json:"why,omitempty"` // why it did not stop
}

// Report is the result of a freeze.
type Report struct {
	// Processes counts the processes that were stopped by signals.
	Processes int `json:"processes"`
	// Cgroups lists the cgroups that this order has frozen. Cgroups that were frozen before
	// are left out.
	Cgroups []string `json:"cgroups,omitempty"`
	// FileSystems lists the frozen file systems, each by a mount point that the order names.
	FileSystems []string `json:"filesystems,omitempty"`
	// Rounds counts the passes over the process table.
	Rounds int `json:"rounds,omitempty"`
	// Took is the time that the freeze took.
	Took time.Duration `json:"took"`
	// Running counts the processes that did not stop, and Unstoppable lists up to 100 of them.
	Running     int       `json:"running,omitempty"`
	Unstoppable []Process `json:"unstoppable,omitempty"`
	// Warnings lists the steps that the guard could not take to protect itself, such as locking
	// its memory.
	Warnings []string `json:"warnings,omitempty"`
}

// String briefly describes what is frozen.
func (r *Report) String() string {
	var parts []string
	if r.Processes > 0 || len(r.Cgroups)+len(r.FileSystems) == 0 {
		parts = append(parts, plural(r.Processes, "process", "processes"))
	}
	name := func(kind string, names []string) {
		if len(names) == 1 {
			parts = append(parts, kind+" "+OneLine(names[0]))
		} else if len(names) > 1 {
			parts = append(parts, plural(len(names), kind, kind+"s"))
		}
	}
	name("cgroup", r.Cgroups)
	name("file system", r.FileSystems)
	return strings.Join(parts, ", ")
}

// PartialText occurs in the results of [Report.StillRunning] and [Prepared.Freeze] if some
// processes did not stop. A caller without the Report can search for it to detect a partial
// freeze.
const PartialText = " that did not stop"

// StillRunning counts and names the processes that a partial freeze did not stop, and says
// why. It is empty if there are none.
func (r *Report) StillRunning() string {
	if r.Running == 0 {
		return ""
	}
	text, before := plural(r.Running, "process", "processes")+PartialText, ": "
	for _, p := range r.Unstoppable {
		text += fmt.Sprintf("%sprocess %d (%s) %s", before, p.PID, OneLine(p.Name), p.Why)
		before = "; "
	}
	if more := r.Running - len(r.Unstoppable); more > 0 && len(r.Unstoppable) > 0 {
		text += fmt.Sprintf("; and %d more", more)
	}
	return text
}

// addUnstoppable counts a process that did not stop, and lists it if there is room.
func (r *Report) addUnstoppable(p Process) {
	r.Running++
	if len(r.Unstoppable) < maxNamed {
		r.Unstoppable = append(r.Unstoppable, p)
	}
}
