package locker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// CloseTime is the longest time that Close waits for servers.
const CloseTime = 5 * time.Second

// Locker takes a lock for one owner. Its [Options] may also name several locks. Its methods may be
// called from several goroutines. Lock and Unlock wait for each other. Close ends a waiting Lock.
type Locker struct {
	opts Options
	*commons

	// mutex guards held and closed. It is a channel, so that a context can cancel the wait for it.
	// The channel is full while the mutex is unlocked.
	mutex  chan struct{}
	held   *hold // the latest hold; stays set until it has certainly ended, so that Unlock can be retried
	closed bool
	tied   *tie.Use // of held; nil without ties
	lastID [16]byte // of the latest call of Lock

	away [][16]byte // the requests that count as lost waiters until comeBack

	current atomic.Pointer[hold] // the current hold, for the methods that do not lock mutex
	lapsed  atomic.Pointer[hold] // see hold.owesReport

	closing   atomic.Bool                             // Close has been called
	interrupt atomic.Pointer[context.CancelCauseFunc] // ends the latest call of Lock

	waitedFor atomic.Pointer[string]    // see WaitedFor
	inQueue   atomic.Bool               // see InQueue
	news      atomic.Pointer[news]      // see Obstacles
	drainMet  atomic.Pointer[api.Pause] // see DrainMet

	hasLooked atomic.Bool               // see lookForNode
	sawNoNode atomic.Pointer[time.Time] // likewise

	asked atomic.Pointer[formerRequests] // see Options.Continue; nil unless the options have an age
}

// commons is the part of a Locker that all Lockers of a Group share.
type commons struct {
	servers   servers
	listing   listing
	home      home
	host      string                            // this host's name: see FQDN
	boot      string                            // the scope in which Options.PID is valid: see pidprobe.Here
	start     uint64                            // start time of the process Options.PID, to detect a reused pid; 0 if unknown
	idle      []atomic.Pointer[conn]            // the connections of the last Unlocks, for the next Locks
	watcher   atomic.Pointer[transport.Watcher] // the port of this host that a server has named, and that has given the last anchor
	ties      *tie.Manager                      // nil if the holds get no ties
	unsettled Tasks                             // releases that go on in the background
	window    *window
	naps      naps
}

// WaitedFor returns the owner that had the lock when the latest call of Lock began to wait. It
// returns "" if that call has not waited. If Options.Once has skipped the call, it returns the
// owner of the other run instead.
func (l *Locker) WaitedFor() string {
	if owner := l.waitedFor.Load(); owner != nil {
		return *owner
	}
	return ""
}

// InQueue reports whether the latest call of Lock is waiting in a queue, or was when it gave up.
// After ErrTimeout, true means that the lock was busy. False means that Lock could reach no working
// server at the time it gave up.
func (l *Locker) InQueue() bool { return l.inQueue.Load() }

// New prepares a Locker. It does not contact a server.
func New(o Options) (*Locker, error) {
	if err := o.setDefaults(); err != nil {
		return nil, err
	}
	list, from, err := o.endpoints()
	if err != nil {
		return nil, err
	}
	c := &commons{servers: servers{seek.NewList(list)}, host: FQDN(), boot: pidprobe.Here(), idle: make([]atomic.Pointer[conn], 1)}
	c.listing.names, c.listing.guessed = list, from.guessed
	if from.file != "" {
		c.listing.path, _ = filepath.Abs(from.file) // it fails only without a working directory, and then so does the reading
	}
	if first := c.servers.first(); first.IsLocal() {
		c.home.name = first.Name
	}
	if p, err := pidprobe.Lookup(int32(o.PID)); err == nil {
		c.start = p.Start
	}
	if p := o.Simulated; p != nil {
		c.host, c.boot, c.start = p.Host, p.Boot, p.Start
	}
	c.ties, c.window = c.newTies(&o), newWindow()
	return c.sibling(o), nil
}

// sibling returns a new Locker for the same servers and the same process. o must be complete and valid.
func (c *commons) sibling(o Options) *Locker {
	l := &Locker{opts: o, commons: c, mutex: make(chan struct{}, 1)}
	l.mutex <- struct{}{}
	return l
}

// Acquire calls New and then Lock.
func Acquire(ctx context.Context, o Options) (*Locker, error) {
	l, err := New(o)
	if err != nil {
		return nil, err
	}
	if err := l.Lock(ctx); err != nil {
		return nil, l.NamingPause(ctx, err)
	}
	return l, nil
}

// lockMutex locks mutex. It fails if ctx ends first, or if the Locker is closed.
func (l *Locker) lockMutex(ctx context.Context) error {
	select {
	case <-l.mutex:
	default:
		select {
		case <-l.mutex:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if l.closed {
		l.unlockMutex()
		return ErrClosed
	}
	return nil
}

func (l *Locker) unlockMutex() { l.mutex <- struct{}{} }

// User returns the owner in whose name this Locker takes the lock.
func (l *Locker) User() string { return l.opts.User }

// Locked reports whether the lock is held: it was granted, and since then neither released nor
// lost.
func (l *Locker) Locked() bool {
	h := l.current.Load()
	return h != nil && !h.hasLost()
}

// LockName returns the first lock of the hold, even if the hold was lost. Before Lock, and
// after Unlock or Close, it returns the first of Options.Locks.
func (l *Locker) LockName() string {
	if locks := l.Grant().Locks; len(locks) > 0 {
		return locks[0]
	}
	return l.opts.Locks[0]
}

// LockNames returns all locks of the hold, even if the hold was lost. Before Lock, and after
// Unlock or Close, it returns nil.
func (l *Locker) LockNames() []string { return slices.Clone(l.Grant().Locks) }

// Slots returns the numbers of the hold's slots, from 0. No other holder has the same number. A hold of
// several locks has the same amount for each, in the order of LockNames. A hold that was granted before format 6 has no numbers.
func (l *Locker) Slots() []uint32 { return slices.Clone(l.Grant().Slots) }

// Fence returns the hold's fencing token, even if the hold was lost. Before Lock, and after
// Unlock or Close, it returns 0.
func (l *Locker) Fence() uint64 { return l.Grant().Fence }

// Lost returns a channel that gets one Loss if the current hold ends without Unlock. The
// channel is closed after that Loss, and also by Unlock and Close. Before Lock, and after
// Unlock or Close, Lost returns nil. With Options.Notice, the Loss may come before the hold ends.
func (l *Locker) Lost() <-chan Loss {
	if h := l.current.Load(); h != nil {
		return h.lost
	}
	return nil
}

// Options returns the Locker's options, with their defaults. The caller must not change them.
func (l *Locker) Options() *Options { return &l.opts }

// LossOfHold returns a function that says how the current hold was lost, or nil. The function also works after the release.
func (l *Locker) LossOfHold() func() *Loss { return l.current.Load().loss.Load }

// Unlock releases the lock. It does nothing if nothing is held. It returns ErrLost if the hold had
// already ended, in which case another client may have had the lock meanwhile. It returns
// ErrUncertain if the hold has ended, but it is unknown whether Unlock ended it. After any other
// error, the hold may or may not have ended. Locked then returns false, and the client goes on
// releasing in the background. To wait for that, call Unlock again, or [Settle].
func (l *Locker) Unlock(ctx context.Context) error { return l.unlockWith(ctx, transport.Exit{}) }

// Finish is Unlock for a run (Options.Record or Options.Once). It also reports the exit status.
func (l *Locker) Finish(ctx context.Context, status uint8) error {
	return l.unlockWith(ctx, transport.Exit{Known: true, Status: status})
}

// FinishHandled is Finish for work whose error a library passes on to its program. Unless the job has a name, the
// failure of the run alarms nobody.
func (l *Locker) FinishHandled(ctx context.Context, status uint8) error {
	return l.unlockWith(ctx, transport.Exit{Known: true, Status: status, Handled: true})
}

// Undo is Unlock for a run whose work has not begun. The hold then does not count as a run.
func (l *Locker) Undo(ctx context.Context) error {
	return l.unlockWith(ctx, transport.Exit{NotRun: true})
}

// FailToStart is Undo for work that could not be started. The cluster lists a failure with this exit
// status, which must not be 0. As after Undo, another request with Options.Once may still run.
func (l *Locker) FailToStart(ctx context.Context, status uint8) error {
	return l.unlockWith(ctx, transport.Exit{NotRun: true, Status: status})
}

func (l *Locker) unlockWith(ctx context.Context, exit transport.Exit) error {
	defer l.ReportLapse(ctx)
	return l.EndHold(ctx, exit)
}

// EndHold is unlockWith for a hold whose work may still be running after a loss.
func (l *Locker) EndHold(ctx context.Context, exit transport.Exit) error {
	if err := l.lockMutex(ctx); err != nil {
		return err
	}
	defer l.unlockMutex()
	if l.held != nil && exit != (transport.Exit{}) {
		l.held.exit = exit
	}
	return l.unlock(ctx)
}

// reportTime is how long Finish tries to report the exit status of a hold that has ended.
const reportTime = time.Second

func (l *Locker) unlock(ctx context.Context) error {
	h := l.held
	if h == nil {
		return nil
	}
	defer l.tied.End()
	l.current.Store(nil)
	h.awaitConfirmation(ctx)
	h.stopMonitor()
	if h.hasLost() {
		if h.ending.Load() {
			err := h.releaseEnding(ctx)
			if err != nil {
				return err
			}
		} else if h.hasExitToReport() {
			ctx, cancel := context.WithTimeout(ctx, reportTime)
			defer cancel()
			_ = l.release(ctx, h)
		}
		if h.conn != nil {
			h.conn.close() // normally the connection that reported the loss
		}
		l.held = nil
		if h.owesReport() {
			l.lapsed.Store(h)
		}
		if h.loss.Load().Cause == CauseSuspended {
			return ErrSuspended
		}
		return ErrLost
	}
	err := l.release(ctx, h)
	if isOver(err) {
		l.held = nil
	} else if !errors.Is(err, ErrRefused) {
		h.releaseLater()
	}
	return err
}

// hasExitToReport reports whether a lost hold still needs its UNLOCK: the cluster has ended it when the process
// exited, but may not know how. Without a promise of a status, even a plain release tells that.
//
// The client also gives a lease up before the cluster does. Work that is done by then has succeeded if the cluster
// still has the hold.
func (h *hold) hasExitToReport() bool {
	if h.lapsed && h.loss.Load().Cause == CauseLease {
		return h.exit.Success && h.l.opts.Job.Reports
	}
	// A client that was disconnected learns no cause, and the end of a hold repeats the cause of an earlier notice.
	// So these losses may hide the end of the process, and are no failures by themselves.
	if loss := h.loss.Load(); loss.Cause == CauseUnknown || loss.Cause == CauseUnreserved || loss.GivesWay() {
		return h.exit.Died && h.proto == 2
	}
	tellsExit := h.exit.Known || !h.l.opts.Job.Reports && !h.exit.NotRun
	return tellsExit && h.loss.Load().Cause == CauseProcess
}

// isOver reports whether err, as returned by Unlock, means that nothing is held any more.
func isOver(err error) bool {
	return err == nil || errors.Is(err, ErrLost) || errors.Is(err, ErrUncertain)
}

// release sends UNLOCK for h, first on the hold's own connection, and then to any server.
func (l *Locker) release(ctx context.Context, h *hold) error {
	sendUnlock := func(c *conn) error { return h.sendUnlock(ctx, c) }
	if c := h.conn; c != nil {
		h.conn = nil
		if err := sendUnlock(c); !errors.Is(err, errAgain) {
			return err
		}
	}
	r := l.retries()
	r.hurry()
	return l.tryServers(ctx, r, connect, sendUnlock)
}

func (h *hold) unlockRequest() transport.Request {
	q := h.l.newRequest(transport.VerbUnlock)
	q.Locks, q.Fence, q.ID, q.Exit = h.Locks, h.Fence, h.ID, h.exit
	if h.proto == 1 {
		q.Proto = 1
	}
	return q
}

// releaseLater continues a failed release in the background.
func (h *hold) releaseLater() {
	if !h.settling && h.proto == 2 && h.l.opts.Request == [16]byte{} {
		h.settling, h.unlockSent = true, true
		h.l.settle(h.unlockRequest())
	}
}

// sendUnlock sends one UNLOCK, and waits for the answer. It then closes c, or keeps c for the next Lock.
func (h *hold) sendUnlock(ctx context.Context, c *conn) error {
	q := h.unlockRequest()
	if err := c.request(&q); err != nil {
		c.close()
		return err
	}
	repeated := h.unlockSent
	h.unlockSent = true
	var loss Loss
	st, err := c.status(ctx, func(r transport.Reply) {
		if r.Kind == transport.ReplyLost && r.Fence == h.Fence {
			loss = Loss{Cause: r.Cause, By: r.By}
		}
	})
	if err != nil {
		c.close()
		return err
	}
	if c.proto == 2 {
		h.l.keepIdle(c)
	} else {
		c.close()
	}
	return unlockError(st, loss, repeated)
}

// unlockError returns the result of Unlock for the answer st. If the reply "lost" came before st,
// loss has its cause. repeated says that an earlier UNLOCK may have reached a server.
func unlockError(st transport.Status, loss Loss, repeated bool) error {
	if st.Fault == nil {
		return nil
	}
	err := fromFault(st.Fault)
	switch {
	case !errors.Is(err, ErrLost), errors.Is(err, ErrSuspended):
		return err
	case repeated && loss.Cause == CauseOwner:
		return nil // our own earlier request has released the lock
	case loss.Cause == CauseSuspended:
		// Our hold was suspended, and the job has since been resumed under a new fence. So
		// st.Fault says only that the hold is lost. The separate reply "lost" gives the cause.
		return ErrSuspended
	case loss.Cause != "":
		return fmt.Errorf("%w: %v", ErrLost, loss)
	case repeated:
		return ErrUncertain
	}
	return err
}

// Close releases the lock, and ends the Locker's goroutine and connection. The lock stays held if
// Options.KeepOnClose is set, or if Options.PID is another process. Close takes 5 s at most.
// After that, the release goes on in the background.
func (l *Locker) Close() error {
	l.closing.Store(true)
	if interrupt := l.interrupt.Load(); interrupt != nil {
		(*interrupt)(ErrClosed)
	}
	ctx, cancel := context.WithTimeout(context.Background(), CloseTime)
	defer cancel()
	if err := l.lockMutex(ctx); err != nil {
		if errors.Is(err, ErrClosed) {
			return nil
		}
		return err
	}
	defer l.unlockMutex()
	defer l.closeIdle()
	l.closed = true
	if l.held == nil {
		return nil
	}
	if !l.opts.KeepOnClose && int(l.held.process().pid) == os.Getpid() {
		return l.unlock(ctx)
	}
	l.tied.End()
	l.current.Store(nil)
	l.held.stopMonitor()
	if l.held.conn != nil {
		l.held.conn.close()
	}
	l.held = nil
	return nil
}

// idleTime is how long a connection stays open after Unlock. A program that locks again within
// this time needs no new connection. A program that never calls Close does not keep the
// connection for long.
const idleTime = time.Second

// sharedIdle is how many connections the Lockers of a Group keep for later requests. With only one,
// parallel callers would keep opening new ones.
const sharedIdle = 16

// shareIdle prepares a new Locker for siblings that work in parallel.
func (c *commons) shareIdle() { c.idle = make([]atomic.Pointer[conn], sharedIdle) }

// keepIdle keeps a connection for the next Lock, but only for idleTime.
func (l *Locker) keepIdle(c *conn) {
	if c.idle == nil {
		c.idle = time.AfterFunc(idleTime, func() {
			if l.swapIdle(c, nil) {
				c.close()
			}
		})
	} else {
		c.idle.Reset(idleTime)
	}
	kept := l.swapIdle(nil, c)
	if kept {
		return
	}
	if old := l.idle[0].Swap(c); old != nil {
		old.idle.Stop()
		old.close()
	}
}

// swapIdle puts c into the first place that has old, and reports whether there is one.
func (l *Locker) swapIdle(old, c *conn) bool {
	for i := range l.idle {
		swapped := l.idle[i].CompareAndSwap(old, c)
		if swapped {
			return true
		}
	}
	return false
}

// takeIdle returns a connection that keepIdle has kept, or nil.
func (l *Locker) takeIdle() *conn {
	for i := range l.idle {
		c := l.idle[i].Swap(nil)
		if c != nil {
			c.idle.Stop()
			return c
		}
	}
	return nil
}

func (l *Locker) closeIdle() {
	for c := l.takeIdle(); c != nil; c = l.takeIdle() {
		c.close()
	}
}

// newRequest returns a request with the fields that all requests share.
func (l *Locker) newRequest(v transport.Verb) transport.Request {
	return transport.Request{
		Verb:       v,
		Proto:      2,
		User:       l.opts.User,
		Locks:      l.opts.Locks,
		Timeout:    l.opts.HoldLimit,
		Autounlock: l.opts.Autounlock,
		Host:       l.host,
		PID:        int32(l.opts.PID),
		Extras:     transport.Extras{Secret: l.opts.Secret},
	}
}
