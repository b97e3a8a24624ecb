// Package orders does a node's part of the orders in the table. It carries them out with an
// [Executor], and undoes them when the leader cannot be reached.
package orders

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
)

// maxFinished is how many finished orders a node remembers, so that a late message cannot start
// one of them again.
const maxFinished = 4096

// askPause is the pause before the node repeats a question that the leader has not answered.
const askPause = 20 * time.Millisecond

// MaxWords is the largest number of questions (see [Word]) that a node may send to the leader in one
// request. A node asks one question per order, and MaxWords is larger than the limit on open orders.
const MaxWords = 16 * schema.MaxOpenOrders

// Config is what Duties need from their node.
type Config struct {
	Name     string
	Log      hclog.Logger
	Context  context.Context // ends when the node stops; all goroutines end with it
	Run      func(func())    // starts a goroutine, which ends soon after Context
	Grace    time.Duration   // how long the node keeps anything frozen without an answer from the leader
	Executor Executor        // nil: every order is refused
	Locks    func(by string) *TaskLocks

	Incarnation   func() schema.Incarnation // of the node; 0 if it has none
	LeaderChanged func() <-chan struct{}
	Ask           func(context.Context, []Word) error // asks the leader for the states of orders
	Submit        func(context.Context, schema.Command) (schema.Result, error)
}

// Duties are a node's parts of the orders in the table.
//
// A node learns its duties from the leader. A server may learn them earlier from its own log. The
// leader sends an order to every node that has a part in it, and repeats that each second until the
// node has reported its part done. The state of an order only moves forward, so a late or repeated
// message does no harm.
//
// While there are duties, the node also keeps asking the leader for the states of their orders (see
// askLeader). The answers make up for lost messages, and prove that the node is connected. After
// Config.Grace without an answer the node thaws, since the leader may have told the other nodes to
// thaw.
type Duties struct {
	Config

	mu           sync.Mutex
	duties       map[schema.OrderID]*duty
	finished     []schema.OrderID // finished orders, in ascending order
	stopping     bool
	idle         chan struct{} // closed when stopping, and no duty is left
	lastAnswered time.Time     // when this node sent the last question that the leader has answered
	answered     chan struct{} // closed when the leader answers; replaced when askLeader starts, and when the node loses the leader
	asking       bool          // askLeader runs

	heard chan struct{} // closed and replaced by Tell; see Heard
}

// New makes Duties for a node that has no part in any order yet.
func New(c Config) *Duties {
	return &Duties{Config: c, duties: make(map[schema.OrderID]*duty), idle: make(chan struct{}), heard: make(chan struct{})}
}

// Note updates the duties from those events that concern an order. If there are any, it wakes the
// callers that wait on Heard.
func (s *Duties) Note(events []schema.Event) {
	some := false
	for _, e := range events {
		if e.OfOrder() {
			s.Learn(e.Order)
			some = true
		}
	}
	if some {
		s.Tell()
	}
}

// None reports whether this node has no duties, and has stopped asking the leader about them.
func (s *Duties) None() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.duties) == 0 && !s.asking
}

// Tell wakes all callers that wait on Heard.
func (s *Duties) Tell() {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.heard)
	s.heard = make(chan struct{})
}

// Heard returns a channel that is closed when this node next learns of a change to any order.
func (s *Duties) Heard() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.heard
}

// Learn updates this node's duty from the state of an order. If the node does not have this
// duty yet, Learn begins it.
func (s *Duties) Learn(o *schema.Order) {
	inc := s.Incarnation()
	if inc == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.duties[o.ID]; d != nil {
		d.learn(o.State, o)
		return
	}
	p := o.Part(inc)
	if p == nil || p.State >= schema.PartFailed || o.State == schema.OrderClosed {
		return
	}
	if _, done := slices.BinarySearch(s.finished, o.ID); done {
		return
	}
	d := newDuty(s, o, inc)
	s.duties[o.ID] = d
	d.learn(o.State, o)
	if s.stopping {
		d.end(schema.ThawStopping)
	}
	if !s.asking {
		s.asking, s.lastAnswered, s.answered = true, time.Now(), make(chan struct{})
		s.Run(s.askLeader)
	}
	s.Run(d.run)
	s.Run(d.report)
}

// done forgets a duty. The duty calls it when its last report is in the table, or when this
// node stops.
func (s *Duties) done(d *duty) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.duties, d.order)
	if i, found := slices.BinarySearch(s.finished, d.order); !found {
		s.finished = slices.Insert(s.finished, i, d.order)
	}
	if len(s.finished) > maxFinished {
		s.finished = s.finished[len(s.finished)-maxFinished:]
	}
	s.signalIdle()
}

// signalIdle closes idle if the node is stopping and no duty is left. The caller holds s.mu.
func (s *Duties) signalIdle() {
	if s.stopping && len(s.duties) == 0 {
		select {
		case <-s.idle:
		default:
			close(s.idle)
		}
	}
}

// Stop thaws everything that is frozen. It waits until the thaws have been reported to the table,
// or ctx ends.
func (s *Duties) Stop(ctx context.Context) {
	s.mu.Lock()
	s.stopping = true
	for _, d := range s.duties {
		d.end(schema.ThawStopping)
	}
	s.signalIdle()
	s.mu.Unlock()
	select {
	case <-s.idle:
	case <-ctx.Done():
	case <-s.Context.Done():
	}
}

// Word is both a question and its answer. A node sets Order and Node to ask for the state of an
// order, and the leader fills in State.
type Word struct {
	Order schema.OrderID     `json:"order"`
	Node  schema.Incarnation `json:"node"`
	State schema.OrderState  `json:"state"`
}

// questions returns a question for each duty. If there are no duties, it clears s.asking, and
// askLeader must return.
func (s *Duties) questions() []Word {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := make([]Word, 0, len(s.duties))
	for id, d := range s.duties {
		list = append(list, Word{Order: id, Node: d.inc})
	}
	if len(list) == 0 {
		s.asking = false
	}
	return list
}

// askLeader keeps asking the leader while there are duties, and thaws everything after Grace
// without an answer.
func (s *Duties) askLeader() {
	grace := s.Grace
	for s.Context.Err() == nil {
		list := s.questions()
		if len(list) == 0 {
			return
		}
		asked := time.Now()
		last := s.lastAnswer()
		ctx, cancel := context.WithDeadline(s.Context, earlier(asked.Add(grace/2), last.Add(grace)))
		changed := s.LeaderChanged()
		err := s.Ask(ctx, list)
		cancel()
		wait := grace / 4
		if err == nil {
			s.noteAnswer(asked, list)
			s.renew(asked)
		} else {
			left := time.Until(last.Add(grace))
			if left <= 0 {
				s.thawWithoutLeader()
			} else {
				wait = min(askPause, left)
			}
		}
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-changed:
		case <-s.Context.Done():
		}
		t.Stop()
	}
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// lastAnswer returns when this node sent the last question that the leader has answered.
func (s *Duties) lastAnswer() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastAnswered
}

// noteAnswer handles the leader's answer to a question. The parameter asked is the time when
// the question was sent.
func (s *Duties) noteAnswer(asked time.Time, list []Word) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastAnswered = asked
	select {
	case <-s.answered:
	default:
		close(s.answered)
	}
	for _, w := range list {
		if d := s.duties[w.Order]; d != nil {
			d.learn(w.State, nil)
		}
	}
}

// thawWithoutLeader thaws everything. Orders that arrive later get a new period of Config.Grace,
// but the node freezes nothing for them until the leader has answered again.
func (s *Duties) thawWithoutLeader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.duties {
		d.end(schema.ThawQuorum)
	}
	s.lastAnswered, s.answered = time.Now(), make(chan struct{})
}

// leaderAnswered returns a channel that is closed once the leader has answered.
func (s *Duties) leaderAnswered() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.answered
}

// Pending helps the leader to send an open order in state s to its nodes. The result "kind" is the
// event to send. The result "waits" selects the nodes: given the state of a node's part, it reports
// whether the order still waits for that node to act or to report.
func Pending(s schema.OrderState) (kind schema.EventKind, waits func(schema.PartState) bool) {
	switch s {
	case schema.OrderPreparing:
		return schema.EventOrderOpened, func(p schema.PartState) bool { return p == schema.PartPreparing }
	case schema.OrderFreezing:
		return schema.EventOrderFreezing, func(p schema.PartState) bool { return p == schema.PartReady }
	case schema.OrderThawing:
		return schema.EventOrderEnded, func(p schema.PartState) bool { return p < schema.PartFailed }
	}
	return schema.EventOrderFrozen, func(schema.PartState) bool { return false }
}
