package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Guard is a connection to a guard process. The requester, the program that asks for the freeze, gets
// it from [Start]. Other programs get it from [Adopt]. Its methods may be called from any goroutine.
type Guard struct {
	dir         string
	sock        *packets
	pidfdMu     sync.Mutex  // protects pidfd
	pidfd       int         // the guard's pidfd; -1 once closed, or if the guard has no pid in our namespace
	id          string      // the ID of the freeze; empty unless Adopt or Prepare has set it
	staysFrozen atomic.Bool // the freeze continues when we close the socket
	closed      atomic.Bool
	asking      sync.Mutex // held by ask, so that only one request is in flight
	answers     chan message
	done        chan struct{}
	err         error // set before done is closed
}

// newGuard takes over a connection to a guard. id is the ID of the freeze, or "" if Prepare will
// set it.
func newGuard(dir, id string, sock *packets, pidfd int) *Guard {
	// answers is buffered, because an answer may arrive before ask waits for it, or after ask
	// has given up.
	g := &Guard{dir: dir, id: id, sock: sock, pidfd: pidfd, answers: make(chan message, 4), done: make(chan struct{})}
	go g.listen()
	return g
}

const (
	// guardPatience limits waits that should be short: for a guard's state, or for its exit.
	guardPatience = 10 * time.Second
	// thawPatience limits the wait for a thaw, which may have to wait for a disk.
	thawPatience = 2 * time.Minute
	// wakePause is the time between two tries to continue a guard that a signal has stopped.
	wakePause = time.Second
)

// wake continues a guard that was stopped by a signal.
func (g *Guard) wake() {
	g.pidfdMu.Lock()
	defer g.pidfdMu.Unlock()
	if g.pidfd >= 0 {
		_ = unix.PidfdSendSignal(g.pidfd, unix.SIGCONT, nil, 0)
	}
}

// sendWithPidfd sends a message and the guard's pidfd to another process.
func (g *Guard) sendWithPidfd(to *packets, m message) error {
	g.pidfdMu.Lock()
	defer g.pidfdMu.Unlock()
	if g.pidfd < 0 {
		return errors.New("the guard has ended")
	}
	return to.send(m, g.pidfd)
}

// awaitEnd waits until the guard reports the thaw or ends. If a signal stops the guard
// meanwhile, awaitEnd sends it SIGCONT.
func (g *Guard) awaitEnd(patience time.Duration) error {
	g.wake()
	tick := time.NewTicker(wakePause)
	defer tick.Stop()
	late := time.After(patience)
	for {
		select {
		case <-g.done:
			return nil
		case <-tick.C:
			g.wake()
		case <-late:
			return fmt.Errorf("%w yet: the guard has not reported the thaw within %v", ErrNotThawed, patience)
		}
	}
}

// Start starts a guard. dir is the directory for its journal, which must be in memory (tmpfs);
// "" means [Dir]. Start freezes nothing. Before it starts the guard, it thaws what killed
// guards have left frozen: see [Recover]. The guard freezes once, and ends after the thaw. It
// also thaws and ends when the requester ends or calls [Guard.Close], unless the freeze is
// detached.
func Start(ctx context.Context, dir string) (*Guard, error) {
	if os.Geteuid() != 0 {
		return nil, ErrPermission
	}
	if dir == "" {
		dir = Dir()
	}
	dir, err := ensureDir(dir)
	if err != nil {
		return nil, err
	}
	if _, err := Recover(dir); err != nil {
		return nil, fmt.Errorf("thaw what a killed guard has left frozen: %w", err)
	}
	sock, err := startGuard(dir)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = sock.file.SetReadDeadline(time.Now()) })
	m, fd, err := sock.receive()
	if !stop() {
		err = context.Cause(ctx)
	}
	_ = sock.file.SetReadDeadline(time.Time{})
	if err == nil {
		err = m.failure()
	}
	if err == nil && (m.Op != opHello || fd < 0) {
		err = fmt.Errorf("%w: got %.20q, want hello with a pidfd", errMessage, m.Op)
	}
	if err != nil {
		_ = unix.Close(fd) // -1 if none came
		sock.close()
		return nil, fmt.Errorf("start a guard: %w", err)
	}
	return newGuard(dir, "", sock, fd), nil
}

// errLeftToGuard is the final error of a connection that was closed during a detached or adopted
// freeze.
var errLeftToGuard = fmt.Errorf("%w or still frozen: this program cannot tell which, because it has closed its connection to the guard", ErrThawed)

// listen receives the guard's messages until the freeze has ended or the socket is closed.
func (g *Guard) listen() {
	defer close(g.done)
	defer g.sock.close()
	defer func() {
		g.pidfdMu.Lock()
		defer g.pidfdMu.Unlock()
		if g.pidfd >= 0 {
			_ = unix.Close(g.pidfd)
		}
		g.pidfd = -1
	}()
	var refusal error
	for {
		m, fd, err := g.sock.receive()
		if fd >= 0 {
			_ = unix.Close(fd)
		}
		switch {
		case errors.Is(err, errMessage):
			continue
		case err != nil && g.closed.Load() && g.staysFrozen.Load():
			g.err = errLeftToGuard
			return
		case err != nil:
			g.err = g.thawForDeadGuard(refusal)
			return
		case m.Op == opThawed:
			g.err = m.failure()
			return
		case m.Op == opFailed:
			refusal = m.failure()
		}
		select {
		case g.answers <- m:
		default:
		}
	}
}

// thawForDeadGuard is called if the guard's socket was closed, and the guard has not reported
// the thaw. It waits until the guard's process has ended, and then thaws what the guard has
// left frozen. refusal is the last error that the guard has sent, or nil.
func (g *Guard) thawForDeadGuard(refusal error) error {
	if g.pidfd < 0 {
		return g.thawForUnseenGuard()
	}
	polls := []unix.PollFd{{Fd: int32(g.pidfd), Events: unix.POLLIN}}
	for until := time.Now().Add(guardPatience); ; {
		n, err := unix.Poll(polls, int(guardPatience/time.Millisecond))
		if n > 0 {
			break
		}
		if err != unix.EINTR || time.Now().After(until) {
			return fmt.Errorf("%w, or hangs: its socket is closed, but its process still exists", ErrGuardLost)
		}
	}
	_, err := Recover(g.dir)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrGuardLost, err)
	case refusal != nil:
		return refusal
	}
	return ErrGuardLost
}

// thawForUnseenGuard is thawForDeadGuard for a guard that has no pid in our namespace. Only its
// journal shows that it has ended.
func (g *Guard) thawForUnseenGuard() error {
	for until := time.Now().Add(guardPatience); ; time.Sleep(retryPause) {
		_, err := Recover(g.dir)
		if !hasJournal(g.dir, g.id) {
			return ErrGuardLost
		}
		if time.Now().After(until) {
			return errors.Join(fmt.Errorf("%w, or hangs: its socket is closed, but its journal still exists", ErrGuardLost), err)
		}
	}
}

// ask sends a message and waits for the answer.
func (g *Guard) ask(ctx context.Context, m message) (message, error) {
	g.asking.Lock()
	defer g.asking.Unlock()
	for len(g.answers) > 0 {
		<-g.answers
	}
	if err := g.sock.send(m, -1); err != nil {
		select {
		case <-g.done:
			return message{}, g.Err()
		case <-time.After(time.Second):
			return message{}, fmt.Errorf("send a message to the guard: %w", err)
		}
	}
	select {
	case answer := <-g.answers:
		return answer, answer.failure()
	case <-g.done:
		return message{}, g.Err()
	case <-ctx.Done():
		return message{}, context.Cause(ctx)
	}
}

// Prepare lets the guard check an order and open its targets, so that a Freeze of the same
// order is quick. The guard refuses an order that certainly cannot be carried out. Prepare
// freezes nothing, and may be called again. If [Order.Validate] refuses the order, the guard
// can still be used. After any other error, the connection to the guard is closed, and the
// guard ends as soon as it can. The errors are those of Freeze.
func (g *Guard) Prepare(ctx context.Context, o Order) error {
	if err := o.Validate(); err != nil {
		return err
	}
	m, err := g.ask(ctx, message{Op: opPrepare, Order: &o})
	switch {
	case err == nil && (m.Op != opPrepared || m.State == nil):
		err = fmt.Errorf("%w: got %.20q, want prepared", errMessage, m.Op)
	case err == nil:
		g.id = m.State.ID
	}
	if err != nil {
		g.Close() // the guard may still be busy, for example because it waits for a disk
	}
	return err
}

// Freeze carries out an order. It freezes everything or nothing, unless the order allows a
// partial freeze. After an error nothing is frozen, unless the error is also [ErrNotThawed].
// After an error, the Report may list the processes that did not stop. The usual errors are
// [ErrOrder], [ErrNoTarget], [ErrSelf], [ErrHeld], [ErrUnstoppable], [ErrRestless],
// [ErrDeadline], [ErrGuardLost], those of file systems, and the context's. Each guard can carry out
// only one freeze.
func (g *Guard) Freeze(ctx context.Context, o Order) (Report, error) {
	if err := o.Validate(); err != nil {
		return Report{}, err
	}
	m, err := g.ask(ctx, message{Op: opFreeze, Order: &o})
	if err == nil && (m.Op != opFrozen || m.Report == nil) {
		err = fmt.Errorf("%w: got %.20q, want frozen with a report", errMessage, m.Op)
	}
	if err == nil {
		g.staysFrozen.Store(o.Detach)
		return *m.Report, nil
	}
	if o.Detach && !g.staysFrozen.Load() {
		// The guard may have completed the freeze just as ctx ended. A detached freeze would
		// then survive Close, although we return an error. So ask for the thaw explicitly.
		_ = g.sock.trySend(message{Op: opThaw})
	}
	g.Close()
	end := g.awaitEnd(thawPatience)
	if end == nil {
		end = g.err
	}
	if !isThawed(end) {
		if isThawed(err) { // err says only why the freeze failed: add why the thaw failed, too
			err = fmt.Errorf("%w; %w", err, end)
		}
		if !errors.Is(err, ErrNotThawed) {
			err = fmt.Errorf("%w: %w", ErrNotThawed, err)
		}
	}
	r := Report{}
	if m.Report != nil {
		r = *m.Report
	}
	return r, err
}

// Thaw ends the freeze and waits until everything is thawed. The error is nil if this call has
// thawed everything, and [ErrBroken] if another program had thawed a part before. If the guard
// does not report the thaw within two minutes, the error is [ErrNotThawed]. Possible causes
// are a slow disk, or a debugger that has stopped the guard.
//
// The error is also ErrNotThawed if the request cannot reach the guard of a detached or adopted
// freeze, for example after Close.
func (g *Guard) Thaw() error {
	err := g.thaw(thawPatience)
	if err == errLeftToGuard {
		return fmt.Errorf("%w: the connection to the guard is closed", ErrNotThawed)
	}
	return err
}

// thaw is Thaw with another time limit.
func (g *Guard) thaw(patience time.Duration) error {
	g.wake()
	if err := g.sock.send(message{Op: opThaw}, -1); err != nil {
		g.Close()
	}
	if err := g.awaitEnd(patience); err != nil {
		return err
	}
	return g.err
}

// Extend sets a new deadline, counted from now. A negative timeout removes the deadline.
func (g *Guard) Extend(timeout time.Duration) (State, error) {
	return g.askState(message{Op: opExtend, Timeout: timeout})
}

// Renew tells the guard that the requester still works, so that Order.Lease begins anew. Renew
// does not wait. If the socket's buffer is full, Renew drops the message. That is harmless,
// because earlier renewals still wait in the buffer. To learn whether the guard has ended, use
// Done.
func (g *Guard) Renew() { _ = g.sock.trySend(message{Op: opRenew}) }

// State asks the guard what it has frozen, and until when.
func (g *Guard) State() (State, error) { return g.askState(message{Op: opState}) }

// askState sends a message that the guard answers with its state.
func (g *Guard) askState(m message) (State, error) {
	ctx, cancel := context.WithTimeout(context.Background(), guardPatience)
	defer cancel()
	g.wake()
	answer, err := g.ask(ctx, m)
	if err != nil {
		return State{}, err
	}
	if answer.State == nil {
		return State{}, fmt.Errorf("%w: got %.20q, want a state", errMessage, answer.Op)
	}
	return *answer.State, nil
}

// Done is closed when everything is thawed, when the thaw has failed, or when Close has left a
// detached or adopted freeze to its guard. Err says which.
func (g *Guard) Done() <-chan struct{} { return g.done }

// Err returns why Done was closed: [ErrThawed] after [Guard.Thaw], else for example
// [ErrDeadline], [ErrLease], [ErrGuardLost] or [ErrBroken]. Before Done is closed it is nil.
func (g *Guard) Err() error {
	select {
	case <-g.done:
		if g.err == nil {
			return ErrThawed
		}
		return g.err
	default:
		return nil
	}
}

// abandon closes the connection to a guard that does not end in time. The guard still thaws
// when it can. abandon sets staysFrozen only to make Close shut down both directions of the
// socket, so that Done is closed at once.
func (g *Guard) abandon() {
	g.staysFrozen.Store(true)
	g.Close()
}

// Close closes the connection to the guard, and does not wait. The guard then thaws
// everything, unless the order has Detach, or the guard was adopted.
func (g *Guard) Close() {
	g.closed.Store(true)
	how := unix.SHUT_WR // we still receive the guard's report of the thaw
	if g.staysFrozen.Load() {
		how = unix.SHUT_RDWR
	}
	g.sock.shutDown(how)
}
