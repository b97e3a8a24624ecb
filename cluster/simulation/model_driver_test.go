package simulation

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file gives the real driver, package keep, the model of a host.

// fateHandle is what one process sees of its job. It implements keep.Processes.
type fateHandle struct {
	process *fateProcess
	job     *fateJob
	anchor  fateAnchorCopy

	ended, alone, done latch
	lingers            chan holder.Event
	signals            chan os.Signal

	// These fields need f.mu.
	decoyKilled   latch
	hasLingered   bool // since the last signal
	knowsOfWork   bool // it has got holder.WorkStays
	result        holder.Result
	endedPaused   bool
	losses, hooks int // how often the process has told of a loss, and has run --on-lost-run
}

// A latch is a channel that may be closed repeatedly, with f.mu.
type latch chan struct{}

func (l latch) isSet() bool {
	select {
	case <-l:
		return true
	default:
		return false
	}
}

func (l latch) set() {
	if !l.isSet() {
		close(l)
	}
}

// offer sends a value if the channel has room.
func offer[T any](c chan<- T, v T) {
	select {
	case c <- v:
	default:
	}
}

func (j *fateJob) newHandle(p *fateProcess) *fateHandle {
	return &fateHandle{
		process: p, job: j, anchor: fateAnchorCopy{process: p}, ended: make(latch), alone: make(latch), done: make(latch),
		decoyKilled: make(latch), lingers: make(chan holder.Event, 1), signals: make(chan os.Signal, 1),
	}
}

func (h *fateHandle) Job() keep.Job {
	parts := keep.Job{Processes: h, Anchor: &h.anchor}
	if h.job.has("docker") {
		parts.Containers = fateRelay{h.process, h.job}
	}
	return parts
}

// frontend also sees to it that the Locker is closed.
func (h *fateHandle) frontend(l *locker.Locker) keep.Frontend {
	j, do := h.job, h.process.do
	j.host.closeAtEnd(l)
	return keep.Frontend{
		Signals:      h.signals,
		Tell:         func(t holder.Tell) { do(func() { j.host.judgeNews(h, t) }) },
		Flush:        h.flush,
		Deliver:      h.startCourier,
		Trace:        h.trace,
		NoteRisk:     func(ctx context.Context, _ string) { h.noteWrites(ctx, l, fact.WritesRisked) },
		NoteMounts:   func(ctx context.Context) { h.noteWrites(ctx, l, fact.WritesSeen) },
		RunHook:      func(string) { do(func() { h.hooks++ }) },
		ReportOutput: func(time.Duration) { do(func() { j.reported = true }) },
	}
}

func (h *fateHandle) trace(step any) {
	j, name := h.job, reflect.TypeOf(step).Name()
	h.process.do(func() {
		if j.host.ctx.Err() == nil {
			j.host.reached["step "+name] = true
		}
		if name == "ConfirmPin" && h.process == j.wrapper {
			j.work.writes.seen = true
		}
		j.pass("step", name)
	})
	h.process.awaitTurn()
}

// closeAtEnd closes a Locker when the simulation is over. A real process leaves that to its kernel.
func (f *fates) closeAtEnd(l *locker.Locker) {
	f.tasks.Go(func() {
		<-f.ctx.Done()
		_ = l.Close()
	})
}

func (h *fateHandle) Ended() <-chan struct{} { return h.ended }
func (h *fateHandle) Alone() <-chan struct{} { return h.alone }
func (h *fateHandle) Done() <-chan struct{}  { return h.done }
func (h *fateHandle) NoteAbandoned() bool    { return h.job.request.Guests } // it runs ssh

func (h *fateHandle) Running() (names []string) {
	h.process.do(func() {
		tree := h.job.work.tree
		if tree == nil {
			return
		}
		for _, p := range tree.Rules.Workers(tree.Tree()) {
			names = append(names, fmt.Sprint("process ", p.PID))
		}
	})
	return names
}

func (h *fateHandle) CommandEnd() (status int, ended, cutShort bool) {
	h.process.do(func() {
		if tree := h.job.work.tree; tree != nil {
			status, ended, cutShort = tree.Rules.Status.ExitStatus(), tree.Rules.Ended, tree.Rules.Forced
		}
	})
	return status, ended, cutShort
}

func (h *fateHandle) Lost() { h.process.do(func() { h.job.order(jobtree.Order{Lose: true}) }) }

func (h *fateHandle) Losing() (losing bool) {
	h.process.do(func() {
		state := &h.job.work.tree.Rules
		losing = state.Lost && !state.Expired
	})
	return losing
}

func (h *fateHandle) Leave() (accepted bool) {
	j := h.job
	h.process.do(func() {
		accepted = h.process == j.wrapper && j.shepherd.lives()
		j.work.left = accepted
	})
	return accepted
}

func (h *fateHandle) Close() {
	j := h.job
	h.process.do(func() {
		if h.process == j.wrapper && !j.work.left {
			j.shepherd.exit()
		}
	})
}

func (h *fateHandle) Extend(until time.Duration) {
	h.process.do(func() { h.job.extend(holder.Extension{Until: until}) })
}

func (h *fateHandle) ExtendPinned(until time.Duration) {
	h.process.do(func() { h.job.extend(holder.Extension{Until: until, Pinned: true}) })
}

func (h *fateHandle) Unpin() {
	w := &h.job.work
	h.process.do(func() {
		if w.deadline.Pinned {
			w.deadline.Pinned = false
			h.job.update()
		}
	})
}

func (h *fateHandle) PinnedBy() (name string) {
	w := &h.job.work
	h.process.do(func() {
		if w.pins() {
			name = "a process"
		}
	})
	return name
}

func (h *fateHandle) Result() (r holder.Result, paused bool) {
	h.process.do(func() { r, paused = h.result, h.endedPaused })
	return r, paused
}

func (h *fateHandle) AwaitLingering(ctx context.Context) holder.Event {
	select {
	case e := <-h.lingers:
		return e
	case <-ctx.Done():
		return nil
	}
}

func (h *fateHandle) StartDecoy() (pid int, killed <-chan struct{}) {
	h.process.do(func() {
		h.job.decoy, h.decoyKilled = h.process.kernel.spawn(h.job), make(latch)
		pid, killed = int(h.job.decoy.pid), h.decoyKilled
	})
	return pid, killed
}

// fateRelay is one process's way to the relay of its job. It implements keep.Containers.
type fateRelay struct {
	process *fateProcess
	job     *fateJob
}

// orderTime is how long an order waits for a silent relay.
const orderTime = 2 * time.Second

func (r fateRelay) Order(o keep.RelayOrder) (report holder.RelayReport, err error) {
	w := &r.job.work
	r.process.do(func() {
		if w.container.isSilent() {
			err = os.ErrDeadlineExceeded
		} else {
			report = r.job.answerOrder(o)
		}
	})
	if err != nil {
		time.Sleep(orderTime)
	}
	return report, err
}

func (r fateRelay) Extend(until time.Duration) {
	w := &r.job.work
	r.process.do(func() {
		w.relayUntil = max(w.relayUntil, until)
		r.job.update()
	})
}

// fateAnchorCopy implements keep.Anchor.
type fateAnchorCopy struct {
	process *fateProcess
	open    *fateAnchor // nil if the process has none
}

func (c *fateAnchorCopy) Take(ctx context.Context, l *locker.Locker) error {
	fresh := new(fateAnchor)
	_, err := l.Anchor(context.WithValue(ctx, anchorKey{}, fresh))
	if err == nil {
		c.Close()
		c.open = fresh
	}
	return err
}

func (c *fateAnchorCopy) AwaitClose(ctx context.Context) {
	a := c.open
	_ = a.SetReadDeadline(time.Time{})
	stop := context.AfterFunc(ctx, func() { _ = a.SetReadDeadline(time.Now()) })
	defer stop()
	_, _ = a.Read(make([]byte, 1)) // the node never writes
}

func (c *fateAnchorCopy) Close() {
	c.process.do(func() {
		if c.open != nil {
			c.open.owner = nil
			c.process.job.closeAnchors()
		}
	})
}
