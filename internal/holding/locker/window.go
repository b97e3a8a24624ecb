package locker

import (
	"context"
	"sync/atomic"
	"time"
)

// This file lets a burst of calls reach the cluster as fast as the cluster answers. If all calls asked at once, the
// last answers would be later than AnswerTime. Those calls would ask again, and releases would wait behind them.
//
// A call that the cluster has queued no longer counts. A call also goes on after half of its timeout, or after 5 s in
// which no call has got an answer. All calls therefore meet an outage together. Lockers that a program makes with
// client.New share no such window.

const (
	// windowSize is how many calls may await their first answer. That is enough for 25,000 calls a second with a
	// server that is 40 ms away.
	windowSize = 1024
	// windowPatience is how long a call waits for room while no call gets an answer. Then it looks for a server
	// itself. In an outage, the calls would otherwise use up their patience one after another.
	windowPatience = AnswerTime / 2
)

// window has the calls that await their first answer. The Lockers of a Client or group share one.
type window struct {
	calls   chan struct{} // a semaphore, which admits its waiters in their order
	answers atomic.Uint64
}

func newWindow() *window { return &window{calls: make(chan struct{}, windowSize)} }

// enter waits for room. It returns false if the call should go on without room.
func (w *window) enter(ctx context.Context, limit time.Duration) (entered bool) {
	select {
	case w.calls <- struct{}{}:
		return true
	default:
	}
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	if limit > 0 {
		defer time.AfterFunc(limit, giveUp).Stop()
	}
	w.watch(ctx, giveUp)
	select {
	case w.calls <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// watch calls stalled after a whole windowPatience without an answer, unless ctx ends before.
func (w *window) watch(ctx context.Context, stalled func()) {
	seen := w.answers.Load()
	timer := time.AfterFunc(windowPatience, func() {
		if w.answers.Load() == seen {
			stalled()
		} else if ctx.Err() == nil {
			w.watch(ctx, stalled)
		}
	})
	context.AfterFunc(ctx, func() { timer.Stop() })
}

// enterWindow leaves half of a wait limit for the request, so that it still gets a free lock. A call in a line needs
// no room: its line has a window, and later calls must not keep it out while they wait for it.
func (a *attempt) enterWindow(ctx context.Context) {
	if a.opts.Place == nil {
		a.inWindow = a.window.enter(ctx, a.opts.WaitLimit/2)
	}
}

// noteAnswer is called when the cluster has queued or answered the request.
func (a *attempt) noteAnswer() {
	a.window.answers.Add(1)
	a.leaveWindow()
}

// leaveWindow may be repeated.
func (a *attempt) leaveWindow() {
	if a.inWindow {
		a.inWindow = false
		<-a.window.calls
	}
}
