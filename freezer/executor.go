package freezer

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The actions of an [Executor].
const (
	// ActionFreeze stops processes. Its spec is
	//
	//	{"targets":[{"kind":"tree","pids":[4711]},...],"partial":false,"patience_ms":500}
	//
	// Only targets is required: see [Target] and [Order].
	ActionFreeze = "freeze"
	// ActionFSFreeze freezes file systems. Its spec is {"mounts":["/data",...]}.
	ActionFSFreeze = "fsfreeze"
)

// maxSpec is the largest size of a spec, in bytes.
const maxSpec = 8 << 10

// ErrOff is returned when an action is not allowed on this host.
var ErrOff = errors.New("not allowed on this host")

// ExecutorConfig says what an [Executor] may do, and how.
type ExecutorConfig struct {
	// Procs allows orders that stop processes. FS allows orders that freeze file systems.
	Procs, FS bool
	// HooksDir is the directory of the programs that are run before a freeze and after the
	// thaw: see [Executor]. If it is empty, no hooks are run.
	HooksDir string
	// HookTimeout is how long one hook may take. If it is too short, a hook cannot finish its
	// work, and the freeze fails. If it is too long, one hook that hangs delays the other hosts
	// that are to freeze together with this one. 0 means DefaultHookTimeout.
	HookTimeout time.Duration
	// Dir is the directory for journals: see [Start].
	Dir string
	// Protect lists paths whose file systems are never frozen, as in [Order]. File systems on
	// which this process has files open for writing are always protected.
	Protect []string
	// Except returns the pids of processes that must not be stopped; their ancestors are not
	// stopped either. Except may be nil. The executor's own process is never stopped. An order
	// for the whole machine also spares the processes that read the executor's output.
	Except func() []int
	// Log receives background events: a detached freeze was found, something was thawed from a
	// journal, or something has failed. args are alternating names and values, as in log/slog.
	// If Log is nil, nothing is logged.
	Log func(text string, args ...any)
}

// DefaultHookTimeout is how long a hook may take.
const DefaultHookTimeout = 30 * time.Second

// Executor is for a daemon that gets orders from other programs or hosts. It carries them out
// on this host. Each order has its own guard, and three steps: prepare, freeze and thaw. An
// Executor watches all guards of the host, including those that other programs have started.
// If a guard is killed, the Executor thaws at once what that guard had frozen. Without an
// Executor, only the guard's requester would notice the kill, and the requester of a detached
// freeze may have ended already.
//
// When an order is prepared, the executables in the hooks directory are run with the argument
// "freeze", sorted by name. When everything is thawed, they are run with the argument "thaw",
// the last one first. In their environment, LOCKERD_ORDER has the order's number,
// LOCKERD_ACTION the action, and LOCKERD_TARGETS the targets, one per line. If a hook fails or
// takes too long, nothing is frozen. All hooks that were started, including the failed one, are
// then run with "thaw".
//
// A companion of the guard runs the hooks, and reads their output for as long as any of their processes
// has it open. It runs them with "thaw" even if this process has been killed. If the companion is
// killed, the freeze ends. This Executor, or the next one with the same directory for journals, then
// kills the running hook with its process group, and runs the hooks with "thaw".
type Executor struct {
	config ExecutorConfig
	hooks  *hooks // nil for none
	watch  *watch // nil if the configuration allows no actions

	closing context.Context // ends with Close
	close   context.CancelCauseFunc
	givenUp context.Context // ends when Close stops waiting for guards
	giveUp  context.CancelFunc
	mu      sync.Mutex
	orders  map[*Prepared]bool
	warned  map[string]bool // warnings of guards that were logged already
	work    sync.WaitGroup
}

// closePatience limits each of the three waits in Close: for the guards to thaw, for the orders
// to end (plus the time for their hooks), and for the watch to stop.
const closePatience = 3 * time.Second

// NewExecutor thaws what killed guards have left frozen, and starts to watch all guards. If
// something cannot be thawed, the Executor logs the reason and keeps trying. NewExecutor
// refuses hooks that users other than root could have written ([ErrHook]).
func NewExecutor(c ExecutorConfig) (*Executor, error) {
	if c.Dir == "" {
		c.Dir = Dir()
	}
	if c.Log == nil {
		c.Log = func(string, ...any) {}
	}
	x := &Executor{config: c, orders: map[*Prepared]bool{}, warned: map[string]bool{}}
	x.closing, x.close = context.WithCancelCause(context.Background())
	x.givenUp, x.giveUp = context.WithCancel(context.Background())
	if !c.Procs && !c.FS {
		return x, nil
	}
	if os.Geteuid() != 0 {
		return nil, ErrPermission
	}
	x.config.Protect = nil
	for _, p := range c.Protect {
		dir, err := filepath.Abs(p)
		if err != nil {
			return nil, fmt.Errorf("protect %s: %w", p, err)
		}
		x.config.Protect = append(x.config.Protect, dir)
	}
	dir, err := ensureDir(c.Dir)
	if err != nil {
		return nil, err
	}
	if c.HooksDir != "" {
		if x.hooks, err = newHooks(c, dir); err != nil {
			return nil, err
		}
	}
	if x.watch, err = newWatch(dir, c.Log); err != nil {
		return nil, err
	}
	if x.hooks != nil {
		x.work.Go(func() { x.hooks.recover(x.closing) })
	}
	return x, nil
}

// Detached lists the freezes of this host whose requesters have ended. They last until their
// deadline.
func (x *Executor) Detached() ([]State, error) {
	all, err := List(x.config.Dir)
	found := []State{}
	for _, s := range all {
		if s.Detached {
			found = append(found, s)
		}
	}
	return found, err
}

// Close thaws everything that this executor has frozen, and waits for the thaw and for the
// hooks. It leaves detached freezes to their guards.
//
// Close waits a few seconds for a guard that is slow to thaw, for example because of a slow
// disk, and up to HookTimeout for each hook. If that is not enough, it returns [ErrNotThawed]
// with a text that says what may still be frozen. The remaining guards thaw as soon as they can.
// If a guard was killed, the next call of [Start] or [Recover] on this host thaws in its place.
func (x *Executor) Close() error {
	x.mu.Lock()
	x.close(errExecutorClosed)
	all := x.openOrders()
	x.mu.Unlock()
	var thaws sync.WaitGroup
	for _, p := range all {
		thaws.Go(func() { _ = p.thaw(closePatience) })
	}
	thaws.Wait()
	x.giveUp()
	patience := closePatience
	if x.hooks != nil {
		patience += x.hooks.thawLimit()
	}
	returnsWithin(patience, x.work.Wait)
	var errs []error
	x.mu.Lock()
	for _, p := range all {
		if x.orders[p] {
			errs = append(errs, fmt.Errorf("%s: %w in time: the thaw or its hooks are still running", p, ErrNotThawed))
		} else if errors.Is(p.err, ErrNotThawed) {
			errs = append(errs, fmt.Errorf("%s: %w", p, p.err))
		}
	}
	x.mu.Unlock()
	if x.watch != nil && !returnsWithin(closePatience, x.watch.close) {
		errs = append(errs, fmt.Errorf("%w yet: a killed guard has left something frozen", ErrNotThawed))
	}
	return errors.Join(errs...)
}

// openOrders returns the orders that have not ended, sorted by number. The caller holds x.mu.
func (x *Executor) openOrders() []*Prepared {
	return slices.SortedFunc(maps.Keys(x.orders), func(a, b *Prepared) int { return cmp.Compare(a.number, b.number) })
}

// returnsWithin runs f and reports whether it returned within d. If not, f continues in its own
// goroutine.
func returnsWithin(d time.Duration, f func()) bool {
	done := make(chan struct{})
	go func() {
		f()
		close(done)
	}()
	select {
	case <-done:
		return true
	case <-time.After(d):
		return false
	}
}

// warn logs the warnings of a guard. It logs each text only once, because a warning is about the
// host and would repeat with every order.
func (x *Executor) warn(order uint64, warnings []string) {
	for _, w := range warnings {
		x.mu.Lock()
		known := x.warned[w]
		x.warned[w] = true
		x.mu.Unlock()
		if !known {
			x.config.Log("guards run without full protection on this host", "order", order, "why", w)
		}
	}
}

var errExecutorClosed = errors.New("the executor is shutting down")

// Prepare makes an order ready to freeze. When it returns, a guard has opened all targets, the
// hooks have run, and all checks that are possible before the freeze have passed. Nothing is
// frozen before [Prepared.Freeze]. A caller that does not call Freeze must call [Prepared.Thaw].
//
// order is the order's number, for logs and hooks. timeout counts from the call of Freeze; 0
// means DefaultTimeout, and less than 0 means no deadline. lease is how long the freeze lasts
// without a [Prepared.Renew]; 0 means no limit.
func (x *Executor) Prepare(ctx context.Context, order uint64, action string, spec []byte, timeout, lease time.Duration) (*Prepared, error) {
	o, err := x.parseOrder(action, spec)
	if err != nil {
		return nil, err
	}
	o.Timeout, o.Lease = timeout, lease
	if err := o.Validate(); err != nil {
		return nil, err // before a guard is started
	}
	if err := x.addExceptions(&o); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(x.closing, func() { cancel(errExecutorClosed) })()
	p := &Prepared{executor: x, number: order, order: o, done: make(chan struct{}), over: make(chan struct{})}
	if p.guard, err = Start(ctx, x.config.Dir); err != nil {
		return nil, err
	}
	if !x.admit(p) {
		p.guard.Close()
		return nil, errExecutorClosed
	}
	err = p.guard.Prepare(ctx, o)
	if err == nil && x.hooks != nil {
		err = x.runHooks(ctx, p, action)
	}
	go p.awaitEnd()
	if err == nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		p.guard.Close()
		return nil, err
	}
	return p, nil
}

// runHooks runs the hooks with "freeze".
func (x *Executor) runHooks(ctx context.Context, p *Prepared, action string) error {
	// A late hook with "thaw" for an earlier order would undo the preparation.
	x.mu.Lock()
	others := x.openOrders()
	x.mu.Unlock()
	for _, other := range others {
		if other.guard.Err() == nil {
			continue
		}
		select {
		case <-other.done:
		case <-time.After(watchPause): // something is still frozen, so its hooks do not run yet
			continue
		}
		select {
		case <-other.over:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	rec := hookRecord{Boot: bootID(), Freeze: p.guard.id, Order: p.number, Action: action}
	for _, t := range p.order.Targets {
		rec.Targets = append(rec.Targets, t.hookName())
	}
	var err error
	p.companion, err = x.hooks.startCompanion(p.guard, rec, p.order.Lease > 0)
	if p.companion == nil {
		return err
	}
	err = p.companion.awaitPrepared(ctx)
	if err != nil {
		return err
	}
	return p.guard.Prepare(ctx, p.order) // again: the hooks may have written to disk or ended processes
}

// admit registers an order. It returns false if the executor is closed.
func (x *Executor) admit(p *Prepared) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closing.Err() != nil {
		return false
	}
	x.work.Add(1)
	x.orders[p] = true
	return true
}

// parseOrder converts an action and its spec to an order.
func (x *Executor) parseOrder(action string, spec []byte) (o Order, err error) {
	switch {
	case action == ActionFreeze && !x.config.Procs:
		return o, fmt.Errorf("freezing processes is %w: to allow it, start lockerd with --executors procs", ErrOff)
	case action == ActionFSFreeze && !x.config.FS:
		return o, fmt.Errorf("freezing file systems is %w: to allow it, start lockerd with --executors fs", ErrOff)
	case action == ActionFreeze:
		var s struct {
			Targets  []Target `json:"targets"`
			Partial  bool     `json:"partial"`
			Patience int64    `json:"patience_ms"`
		}
		if err := readSpec(spec, &s); err != nil {
			return o, err
		}
		if s.Patience < 0 || s.Patience > maxWithin.Milliseconds() {
			return o, fmt.Errorf("%w: patience_ms is %d, and must be between 0 and %d", ErrOrder, s.Patience, maxWithin.Milliseconds())
		}
		o = Order{Targets: s.Targets, Partial: s.Partial, Patience: time.Duration(s.Patience) * time.Millisecond}
		for _, t := range s.Targets {
			if t.Kind == KindFileSystem {
				return o, fmt.Errorf("%w: to freeze the %s, use the action %s instead of %s", ErrOrder, t, ActionFSFreeze, ActionFreeze)
			}
		}
	case action == ActionFSFreeze:
		var s struct {
			Mounts []string `json:"mounts"`
		}
		if err := readSpec(spec, &s); err != nil {
			return o, err
		}
		for _, m := range s.Mounts {
			o.Targets = append(o.Targets, FileSystem(m))
		}
	default:
		return o, fmt.Errorf("%w: unknown action %q", ErrOrder, action)
	}
	return o, o.Validate()
}

func readSpec(spec []byte, into any) error {
	if len(spec) > maxSpec {
		return fmt.Errorf("%w: the spec has more than %d bytes", ErrOrder, maxSpec)
	}
	in := json.NewDecoder(bytes.NewReader(spec))
	in.DisallowUnknownFields()
	if err := in.Decode(into); err != nil {
		return fmt.Errorf("%w: cannot read the spec: %w", ErrOrder, err)
	}
	if _, err := in.Token(); err != io.EOF {
		return fmt.Errorf("%w: there is more text after the JSON object of the spec", ErrOrder)
	}
	return nil
}

// addExceptions fills in the order's Protect and Except. Protect gets the file systems that this
// process writes to, and ExecutorConfig.Protect. Except gets the processes of ExecutorConfig.Except
// with their ancestors and, if the target is the whole machine, the readers of our output. This
// process, its ancestors and other guards need no entry, because a guard never stops them.
func (x *Executor) addExceptions(o *Order) error {
	if err := procfs.Check(); err != nil {
		return err
	}
	o.Protect = append(openForWriting(), x.config.Protect...)
	if x.config.Except != nil {
		o.Except = withAncestors(x.config.Except())
	}
	if !slices.ContainsFunc(o.Targets, func(t Target) bool { return t.Kind == KindMachine }) {
		return nil
	}
	readers, err := outputReaders()
	o.Except = append(o.Except, readers...)
	return err
}
