package stdio

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/conn/lineup"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file keeps the calls of a Node program in their order. A call that follows others for the same lock is "behind".
// It asks the cluster after the line turnLine, which the client sends when the earlier calls are queued or answered.
// If the call before it is in the same helper, it need not wait that long: package lineup then keeps the two in order.
//
// Readers ask together while no other call is on its way, since none of them excludes another.

const (
	turnLine = "turn"
	// turnPatience is how long a call waits for its turn before it finds out whether any server answers.
	turnPatience = 5 * time.Second
	// turnStep is how much younger a call may become for each call before it. The cluster dates a request by its arrival
	// and its age, so different delays could otherwise swap two calls for --newest. After an outage, the age still counts.
	turnStep = time.Second
)

// readTurn reads turnLine, which is the first line of the input unless the caller gives up before.
func (in *input) readTurn(r *bufio.Reader) {
	line, _ := r.Peek(len(turnLine) + 1) // after an error, it is too short
	if string(line) == turnLine+"\n" {
		_, _ = r.Discard(len(line)) // these bytes are in the buffer
		call.Offer(in.turn, struct{}{})
	}
}

// A turn tells the next call of a helper what has become of a call.
type turn struct {
	decided chan struct{} // closed when the call has joined its line, or has given up before that
	place   *lineup.Call  // nil if it has given up
	earlier *turn         // of the call before it, if that is in this helper; nil once the call has a place
}

// newTurn takes the call before the new one, or nil.
func newTurn(earlier *session) *turn {
	t := &turn{decided: make(chan struct{})}
	if earlier != nil {
		t.earlier = earlier.turn
	}
	return t
}

func (s stdioCall) kindInLine() lineup.Kind {
	switch o := &s.Request; {
	case o.Newest || o.Replace:
		return lineup.Dated
	case o.Shared && o.Take == 0 && len(o.Amounts) == 0:
		return lineup.Reader
	}
	return lineup.Plain
}

// joinLine returns nil if the call has no order. A call that borrows an outer hold joins no line, and the parts of a hold have their own.
func (s stdioCall) joinLine() *lineup.Call {
	t := s.session.turn
	if t == nil {
		return nil
	}
	key := fmt.Sprint(s.Request.Divide, " ", s.session.name)
	t.place, t.earlier = s.session.helper.lines.Join(key, s.kindInLine()), nil
	close(t.decided)
	return t.place
}

// awaitTurn takes its time from --timeout, but allows for query.ShortestWait, so that a short time still gets a free lock.
func (s stdioCall) awaitTurn() (code int, err error) {
	if s.session.behind == 0 {
		return 0, nil
	}
	c := s.joinCaller()
	began, limit := time.Now(), s.Request.WaitLimit
	code, err = s.awaitEarlierCalls()
	if err != nil {
		if c.turn != nil {
			close(c.turn.decided)
		}
		return code, err
	}
	now := time.Now()
	if limit > 0 {
		s.Request.WaitLimit, s.WaitBegan = max(limit-now.Sub(began), min(limit, query.OwnerTime)), now
	}
	age := now.Sub(s.Request.Job.Began)
	s.Request.Job.Began = s.Request.Job.Began.Add(min(age, time.Duration(c.behind)*turnStep))
	return 0, nil
}

// mayFollow reports whether the call may begin before turnLine. A short time limit could end in the line, and
// a reentrant call could borrow its hold before an earlier one.
func (s stdioCall) mayFollow() bool {
	isHasty := s.Request.WaitLimit > 0 && s.Request.WaitLimit < query.ShortestWait
	mayBorrow := s.Opt.Reentrant && len(s.Outer) > 0
	return s.session.turn != nil && !isHasty && !mayBorrow && s.kindInLine() != lineup.Dated
}

func (s stdioCall) awaitEarlierCalls() (code int, err error) {
	c := s.session
	var timeout <-chan time.Time
	if s.Request.WaitLimit > 0 {
		timeout = time.After(max(s.Request.WaitLimit, query.ShortestWait))
	}
	outages := new(outageWatch)
	if c.isShared() {
		outages = &c.helper.outages
	}
	var earlier *turn
	if s.mayFollow() {
		earlier = c.turn.earlier
	}
	var room <-chan struct{}
	probe := outages.join(&s.Request)
	defer func() { outages.leave(probe) }()
	for {
		var decided <-chan struct{}
		if earlier != nil {
			decided = earlier.decided
		}
		select {
		case <-c.in.turn:
			return 0, nil
		case <-room:
			return 0, nil
		case <-decided:
			if earlier.place != nil {
				room = earlier.place.Room()
			}
			earlier = earlier.earlier
		case <-c.in.ended:
			s.noteCallersEnd()
			return exitcode.Cancelled, exitcode.ErrInputEnded
		case <-probe.done:
			if errors.Is(probe.err, locker.ErrNoServer) {
				return exitcode.Of(probe.err), probe.err
			}
			outages.leave(probe)
			probe = outages.join(&s.Request)
		case <-timeout:
			return s.missTurn()
		}
	}
}

// An outageWatch asks whether any server answers, once for all calls that wait for their turns. Otherwise each call
// of a burst would begin its attempts only after the call before it has given up.
type outageWatch struct {
	mu   sync.Mutex
	next map[retryTerms]*probe // those that have not begun
}

// retryTerms are equal for calls that give up after the same attempts.
type retryTerms struct {
	isTry           bool
	tries           int
	delay, patience time.Duration
}

// A probe is one question. It begins after turnPatience, and ends at the latest when its last call has left.
type probe struct {
	terms  retryTerms
	calls  int
	cancel func()
	done   chan struct{}
	err    error
}

// join returns a probe that begins later, so its failure is one that the call would have met itself.
func (w *outageWatch) join(o *locker.Options) *probe {
	w.mu.Lock()
	defer w.mu.Unlock()
	terms := retryTerms{o.Try, o.ConnectTries, o.ConnectDelay, o.ConnectPatience}
	p := w.next[terms]
	if p == nil {
		p = w.schedule(terms, *o)
	}
	p.calls++
	return p
}

// schedule adds a probe. The caller holds w.mu.
func (w *outageWatch) schedule(terms retryTerms, o locker.Options) *probe {
	p := &probe{terms: terms, done: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	start := time.AfterFunc(turnPatience, func() {
		defer close(p.done)
		w.mu.Lock()
		w.forget(p)
		w.mu.Unlock()
		l, err := locker.New(o)
		if err == nil { // otherwise the call reports that when its turn comes
			_, p.err = l.Owner(ctx)
		}
	})
	p.cancel = func() {
		start.Stop()
		cancel()
	}
	if w.next == nil {
		w.next = make(map[retryTerms]*probe)
	}
	w.next[terms] = p
	return p
}

func (w *outageWatch) forget(p *probe) {
	if w.next[p.terms] == p {
		delete(w.next, p.terms)
	}
}

func (w *outageWatch) leave(p *probe) {
	w.mu.Lock()
	defer w.mu.Unlock()
	p.calls--
	if p.calls == 0 {
		w.forget(p)
		p.cancel()
	}
}

func (s stdioCall) missTurn() (code int, err error) {
	l, err := s.session.newLocker(s.Request)
	if err != nil {
		return exitcode.Usage, exitcode.Misuse{Err: err}
	}
	return s.MissTurn(l)
}
