package freezer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
	"golang.org/x/sys/unix"
)

// guard is the state of a guard process, which freezes and thaws for a requester. [Guard] is the
// requester's end of the connection.
type guard struct {
	dir           string // the directory for journals
	requester     *packets
	requesterGone bool              // the requester has ended or closed the connection
	peer          process           // the process of the requester
	adopters      map[*packets]bool // connections of other programs: see Adopt
	timer         int               // timerfd
	order         *Order
	named         map[int32]uint64 // processes that the order names: pid to start time
	holdings      []holding
	journal       *journal
	report        Report
	frozen        bool
	until         time.Duration // the deadline, on CLOCK_BOOTTIME; 0 is never
	heard         time.Duration // when the requester's last message came, on CLOCK_BOOTTIME
	events        chan event
}

// event is a message, or something else that the guard has to react to.
type event struct {
	from *packets // the connection of the sender; nil if the event does not come from a socket
	msg  message
	err  error // set when the sender's connection has ended
	fd   int   // for opConnect: the new connection
}

// Events that do not come from a socket have one of these as their operation.
const (
	opDeadline       = "deadline"
	opTerminate      = "terminate"
	opConnect        = "connect"
	opThawedByOthers = "thawed by others" // another program has thawed something: msg.Error names it
)

// internalOps are the operations that listen refuses in a message from a socket.
var internalOps = []string{opDeadline, opTerminate, opConnect, opThawedByOthers}

// retryPause is the pause in loops that poll for a short time, for example for a file lock.
const retryPause = 5 * time.Millisecond

// guardMain is the main function of a guard process.
func guardMain() int {
	for s := syscall.Signal(1); s < 32; s++ {
		if s != syscall.SIGCHLD && s != syscall.SIGURG && s != syscall.SIGTERM {
			signal.Ignore(s)
		}
	}
	unix.CloseOnExec(guardSocket)
	sock, err := newPackets(guardSocket)
	if err != nil {
		return 1
	}
	g := &guard{dir: os.Getenv(dirVariable), requester: sock, adopters: map[*packets]bool{}, events: make(chan event)}
	err = g.setUp()
	if err != nil {
		_ = sock.send(errorMessage(opFailed, err), -1)
		return 1
	}
	for e := range g.events {
		switch {
		case e.err != nil || e.msg.Op == opTerminate:
			return g.end(opFailed, ErrThawed) // nothing is frozen
		case e.msg.Op == opPrepare:
			if err := g.prepare(e.msg.Order); err != nil {
				return g.end(opFailed, err)
			}
			g.answer(e.from, message{Op: opPrepared, State: g.state()})
		case e.msg.Op == opFreeze:
			return g.carryOut(e.msg.Order)
		case e.msg.Op == opThaw:
			return g.end(opThawed, nil)
		case e.msg.Op == opRenew: // nothing is frozen yet, so there is no lease to renew
		case e.msg.Op == opFailed: // an invalid message: see listen
			g.answer(e.from, e.msg)
		default:
			g.answer(e.from, errorMessage(opFailed, fmt.Errorf("%w: %.20q came before the freeze", errMessage, e.msg.Op)))
		}
	}
	return 0
}

// setUp protects the guard process, starts the goroutines that send events, and sends opHello.
func (g *guard) setUp() error {
	var err error
	if g.report.Warnings, err = protectGuard(); err != nil {
		return err
	}
	peer, err := sockowner.Peer(guardSocket)
	if err != nil {
		return fmt.Errorf("identify the requester: %w", err)
	}
	g.peer = process{pid: peer.Pid}
	g.timer, err = unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create a timer: %w", err)
	}
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return fmt.Errorf("open a pidfd of the guard: %w", err)
	}
	defer unix.Close(self)
	// These goroutines last as long as the process.
	alarm := os.NewFile(uintptr(g.timer), "timer")
	go func() {
		var ticks [8]byte
		for {
			if _, err := io.ReadFull(alarm, ticks[:]); err != nil {
				return
			}
			g.events <- event{msg: message{Op: opDeadline}}
		}
	}()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM)
	go func() {
		for range signals {
			g.events <- event{msg: message{Op: opTerminate}}
		}
	}()
	go g.listen(g.requester)
	return g.requester.send(message{Op: opHello}, self)
}

// listen turns the messages from a socket into events, until the connection ends. An invalid
// message becomes an opFailed event with the parse error, which the guard sends back as the answer.
func (g *guard) listen(p *packets) {
	for {
		m, fd, err := p.receive()
		if fd >= 0 {
			_ = unix.Close(fd)
		}
		if err == nil && slices.Contains(internalOps, m.Op) {
			err = fmt.Errorf("%w: %q", errMessage, m.Op)
		}
		if errors.Is(err, errMessage) || errors.Is(err, ErrOrder) {
			g.events <- event{from: p, msg: errorMessage(opFailed, err)}
			continue
		}
		g.events <- event{from: p, msg: m, err: err}
		if err != nil {
			return
		}
	}
}

// prepare checks an order, opens its targets, and does slow work in advance. Meanwhile the
// guard reads no events, so it may notice late that its requester has ended. This does no harm,
// because nothing is frozen yet.
func (g *guard) prepare(o *Order) error {
	g.order = o
	setTitle(guardName + ": preparing")
	unlock, err := lockDir(context.Background(), g.dir)
	if err != nil {
		return err
	}
	h, err := g.open()
	unlock()
	if err != nil {
		return err
	}
	for _, one := range g.holdings {
		if err := one.prepare(h); err != nil {
			return err
		}
	}
	setTitle(guardName + ": prepared")
	return nil
}

// carryOut freezes, waits for the end of the freeze, and thaws. It returns the guard's exit
// status, which is 1 if something could not be thawed.
func (g *guard) carryOut(o *Order) int {
	g.order = o
	since := time.Now()
	g.heard = boottime()
	if o.timeout() > 0 {
		g.until = g.heard + o.timeout()
	}
	until := g.until
	setTitle(guardName + ": freezing")
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	result := make(chan error, 1)
	err := g.setTimer()
	if err == nil {
		go func() {
			err := g.freeze(ctx, since, until)
			g.report.Took = time.Since(since)
			result <- err
		}()
	} else {
		result <- err
	}
	for {
		select {
		case err := <-result:
			if err != nil {
				return g.end(opFailed, err)
			}
			g.frozen = true
			g.journal.rec.Since = time.Now()
			g.updateTitle()
			g.tell(message{Op: opFrozen, Report: &g.report})
			watchForThaws(g.holdings, func(what string) {
				g.events <- event{msg: message{Op: opThawedByOthers, Error: what}}
			})
		case e := <-g.events:
			over, why := g.handle(&e)
			if !over {
				continue
			}
			if !g.frozen {
				if why == nil {
					why = ErrThawed
				}
				cancel(why)
				<-result
				return g.end(opFailed, why)
			}
			return g.end(opThawed, why)
		}
	}
}

// handle reacts to an event. If over is true, the freeze has to end, and why is the reason. why
// is nil if a program has asked for the thaw.
func (g *guard) handle(e *event) (over bool, why error) {
	if e.from != nil && e.from == g.requester {
		g.heard = boottime()
	}
	switch {
	case e.err != nil:
		if e.from != g.requester {
			e.from.close()
			delete(g.adopters, e.from)
			return false, nil
		}
		g.requesterGone = true
		return !g.order.Detach || !g.frozen, fmt.Errorf("%w: the requester has ended or closed the connection", ErrThawed)
	case e.msg.Op == opDeadline:
		return g.overdue()
	case e.msg.Op == opTerminate:
		return true, fmt.Errorf("%w: the guard received SIGTERM", ErrThawed)
	case e.msg.Op == opThawedByOthers:
		return true, fmt.Errorf("%w: %s", ErrBroken, e.msg.Error)
	case e.msg.Op == opConnect:
		g.adopt(e.fd)
	case e.msg.Op == opThaw:
		return true, nil
	case e.msg.Op == opRenew:
	case e.msg.Op == opFailed: // an invalid message: see listen
		g.answer(e.from, e.msg)
	case !g.frozen:
		g.answer(e.from, errorMessage(opFailed, fmt.Errorf("%w: nothing is frozen yet", ErrOrder)))
	case e.msg.Op == opState:
		g.answer(e.from, message{Op: opState, State: g.state()})
	case e.msg.Op == opExtend:
		if err := g.extend(e.msg.Timeout); err != nil {
			g.answer(e.from, errorMessage(opFailed, err))
			break
		}
		g.answer(e.from, message{Op: opState, State: g.state()})
	default:
		g.answer(e.from, errorMessage(opFailed, fmt.Errorf("%w: %.20q", errMessage, e.msg.Op)))
	}
	return false, nil
}

// freeze opens everything, and then freezes it.
func (g *guard) freeze(ctx context.Context, since time.Time, until time.Duration) error {
	// Only one guard may freeze at a time. Suppose that guard A reads the journals, and guard B
	// then stops process P. A finds P stopped, but in none of the journals that it has read. So
	// A assumes that an unrelated program has stopped P, and succeeds. Later B thaws, and P runs
	// during A's freeze.
	unlock, err := lockDir(ctx, g.dir)
	if err != nil {
		return err
	}
	defer unlock()
	if _, err := g.open(); err != nil {
		return err
	}
	if err := g.journal.note(entry{kind: entrySince, nanos: since.UnixNano()}, entry{kind: entryUntil, nanos: int64(until)}); err != nil {
		return err
	}
	g.journal.rec.Since, g.journal.rec.Until = since, until
	if err := g.listenForAdopters(); err != nil {
		return err
	}
	for _, one := range g.holdings {
		if err := one.freeze(ctx, g.journal.note, &g.report); err != nil {
			return err
		}
	}
	return nil
}

// open opens all targets of the order. Each call opens and checks them anew, because another
// guard may have frozen some of them since the call in prepare.
func (g *guard) open() (*host, error) {
	others, err := liveRecords(g.dir)
	if err != nil {
		return nil, err
	}
	if err := g.startJournal(); err != nil {
		return nil, err
	}
	h := &host{dir: g.dir, order: g.order, requester: int(g.peer.pid), others: others, named: g.named}
	before := g.holdings
	g.holdings = holdings(g.order)
	for _, one := range g.holdings {
		if err := one.open(h); err != nil {
			return nil, err
		}
	}
	g.named = h.named
	for _, one := range before {
		one.release()
	}
	return h, nil
}

// startJournal starts the journal. The journal also tells other guards not to freeze this
// process.
func (g *guard) startJournal() error {
	if g.journal != nil {
		return nil
	}
	if err := procfs.Check(); err != nil {
		return err
	}
	peer, err := procfs.Read(int(g.peer.pid))
	if err != nil {
		return fmt.Errorf("read the state of the requester: %w", err)
	}
	self, err := procfs.Read(os.Getpid())
	if err != nil {
		return fmt.Errorf("read the state of the guard: %w", err)
	}
	g.peer.start = peer.Start
	g.journal, err = createJournal(g.dir, record{
		Boot: bootID(), PIDNS: pidNamespace(), Guard: process{self.PID, self.Start}, Requester: g.peer,
		Detach: g.order.Detach, Lease: g.order.Lease, Targets: g.order.Targets,
	})
	return err
}

// thawTries is how many times a guard tries to thaw before it gives up.
const thawTries = 5

// end thaws everything, sends the result to the requester, and returns the guard's exit status.
// why is the reason for the thaw, or nil if a program has asked for it. If op is opThawed, the
// result also goes to the adopters. The journal stays only if the thaw failed.
func (g *guard) end(op string, why error) int {
	var failed error
	for try := range thawTries {
		if failed = thawAll(g.holdings); failed == nil {
			break
		}
		time.Sleep(time.Duration(try) * 10 * time.Millisecond)
	}
	if g.journal != nil && failed == nil {
		_ = os.Remove(g.socketPath())
		g.journal.remove()
	}
	switch {
	case failed == nil:
		if broken := finishAll(g.holdings); why == nil {
			why = broken
		}
	case why == nil || why == ErrThawed: // an unwrapped ErrThawed names no reason worth adding
		why = fmt.Errorf("%w: %w", ErrNotThawed, failed)
	default:
		why = fmt.Errorf("%w: %w; the reason for the thaw was: %w", ErrNotThawed, failed, why)
	}
	m := message{Op: op}
	if why != nil {
		m = errorMessage(op, why)
	}
	m.Report = &g.report
	g.tell(m)
	if failed != nil {
		return 1
	}
	return 0
}

// overdue reports whether the deadline has passed, or the requester has been silent for longer
// than its lease. It is called when the timer fires. If neither has happened, the deadline or
// the lease was extended after the timer was set, and overdue sets the timer again.
func (g *guard) overdue() (over bool, why error) {
	now := boottime()
	switch {
	case g.until > 0 && g.until <= now:
		return true, ErrDeadline
	case g.order.Lease > 0 && g.heard+g.order.Lease <= now:
		return true, fmt.Errorf("%w for %v", ErrLease, g.order.Lease)
	}
	err := g.setTimer()
	return err != nil, err
}

// setTimer sets the timer to the deadline or to the current end of the lease, whichever comes
// first.
func (g *guard) setTimer() error {
	next := g.until
	if silent := g.heard + g.order.Lease; g.order.Lease > 0 && (next == 0 || silent < next) {
		next = silent
	}
	at := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(next))} // 0 is never
	if err := unix.TimerfdSettime(g.timer, unix.TFD_TIMER_ABSTIME, &at, nil); err != nil {
		return fmt.Errorf("set the timer: %w", err)
	}
	return nil
}

// extend sets a new deadline, counted from now. Less than 0 means no deadline.
func (g *guard) extend(timeout time.Duration) error {
	until := time.Duration(0)
	if timeout >= 0 {
		until = boottime() + timeout
	}
	if err := g.journal.note(entry{kind: entryUntil, nanos: int64(until)}); err != nil {
		return err
	}
	g.until, g.journal.rec.Until = until, until
	g.updateTitle()
	return g.setTimer()
}

// updateTitle shows in ps what is frozen, and until when.
func (g *guard) updateTitle() {
	text := guardName + ": " + g.report.String()
	if g.until > 0 {
		text += " until " + timeOfDay(g.until).Format(time.TimeOnly)
	}
	if g.order.Lease > 0 {
		text += fmt.Sprintf(", thaws after %v without a message from process %d", g.order.Lease, g.peer.pid)
	}
	setTitle(text)
}

func (g *guard) state() *State {
	s := g.journal.rec.state()
	s.Detached = g.requesterGone
	s.Report = g.report
	return &s
}

// tell sends a message to the requester. An opThawed also goes to all other connections.
func (g *guard) tell(m message) {
	g.answer(g.requester, m)
	if m.Op == opThawed {
		for p := range g.adopters {
			g.answer(p, m)
		}
	}
}

// answer sends a message. If the message is too large, answer sends an error instead, so that
// the other process does not wait for ever. It ignores other failures, because listen reports a
// closed connection as a separate event.
func (g *guard) answer(p *packets, m message) {
	if err := p.send(m, -1); errors.Is(err, ErrOrder) || errors.Is(err, unix.EMSGSIZE) {
		_ = p.send(errorMessage(opFailed, fmt.Errorf("the answer is too large, use fewer targets: %w", err)), -1)
	}
}
