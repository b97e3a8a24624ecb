package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// session is what the table knows about an incarnation: its remembered answers and its
// waiters.
type session struct {
	node    schema.Node
	floor   uint64   // the highest Proposal.Floor received
	answers []answer // sorted by seq; every seq is at or above floor
	waits   map[schema.QueueNumber]*claim
}

// answer is the remembered result of a request. The result is never changed, so snapshots may
// share it.
type answer struct {
	seq     uint64
	result  *schema.Result // nil if renewed stands for it
	renewed *schema.Hold   // saves the memory of a Result for a Renew
}

func (a answer) value() schema.Result {
	if a.result == nil {
		return renewalResult(a.renewed)
	}
	return *a.result
}

func (m *View) sessionIndex(n schema.Incarnation) (int, bool) {
	return slices.BinarySearchFunc(m.sessions, n, func(s *session, n schema.Incarnation) int {
		return cmp.Compare(s.node.Incarnation, n)
	})
}

func (m *View) session(n schema.Incarnation) *session {
	if i, ok := m.sessionIndex(n); ok {
		return m.sessions[i]
	}
	return nil
}

func (m *Machine) addSession(n schema.Node) *session {
	s := &session{node: n, waits: make(map[schema.QueueNumber]*claim)}
	m.sessions = append(m.sessions, s)
	return s
}

func (s *session) find(seq uint64) (int, bool) {
	// Requests come nearly in order, so a new one is nearly always the last.
	if n := len(s.answers); n == 0 || s.answers[n-1].seq < seq {
		return n, false
	}
	return slices.BinarySearchFunc(s.answers, seq, func(a answer, seq uint64) int { return cmp.Compare(a.seq, seq) })
}

func (s *session) answer(seq uint64) *schema.Result {
	if i, ok := s.find(seq); ok {
		return new(s.answers[i].value())
	}
	return nil
}

func (s *session) remember(seq uint64, r schema.Result) {
	r.Place = 0 // the place in the queue was correct only in the first answer
	s.put(answer{seq: seq, result: &r})
}

func (s *session) put(a answer) {
	i, ok := s.find(a.seq)
	if !ok {
		s.answers = slices.Insert(s.answers, i, answer{})
	}
	s.answers[i] = a
}

// keptAnswers is the largest list of answers that a session uses again.
const keptAnswers = 512

// forget drops the answers below floor.
func (s *session) forget(floor uint64) {
	if floor <= s.floor {
		return
	}
	s.floor = floor
	n, _ := s.find(floor)
	if n >= len(s.answers)/2 && cap(s.answers) <= keptAnswers {
		s.answers = slices.Delete(s.answers, 0, n)
		return
	}
	clear(s.answers[:n])
	s.answers = s.answers[n:]
}

// updateAnswer replaces the remembered answer of a request with r after its claim has changed.
// Otherwise a repeated request could get Granted for a hold that has ended. There is one exception:
// an old answer Done belongs to a Renew with Attach, and means that the hold exists. That answer
// becomes NotHeld instead of r.
func (m *Machine) updateAnswer(ask schema.Ask, r schema.Result) {
	if ask.Node == 0 {
		return
	}
	s := m.session(ask.Node)
	if s == nil {
		return
	}
	if i, ok := s.find(ask.Seq); ok {
		now := r
		if was := s.answers[i].value(); was.Code == schema.Done {
			now = schema.Result{Code: schema.NotHeld, Fence: was.Fence}
		}
		s.answers[i] = answer{seq: ask.Seq, result: &now}
	}
}

// amendAnswer changes the remembered answer of a request, if there is one.
func (m *Machine) amendAnswer(ask schema.Ask, change func(*schema.Result)) {
	if s := m.session(ask.Node); s != nil && s.answer(ask.Seq) != nil {
		r := *s.answer(ask.Seq)
		change(&r)
		s.remember(ask.Seq, r)
	}
}

func (m *Machine) nodeJoin(c schema.NodeJoin) schema.Result {
	for _, s := range m.sessions {
		if s.node.Nonce == c.Nonce {
			if s.node.Name != c.Name {
				return refused("a node with another name has already joined with this nonce: " + wire.Brief(s.node.Name))
			}
			return schema.Result{Node: s.node.Incarnation}
		}
	}
	if len(m.sessions) >= schema.MaxSessions {
		return refused("too many nodes have joined")
	}
	m.incarnation++
	m.addSession(schema.Node{Incarnation: m.incarnation, Name: c.Name, Nonce: c.Nonce})
	m.orderTxn().NameLost(c.Name, schema.OrderNodeGone) // an earlier node with this name has restarted, so end its orders
	m.grantWaiters()
	return schema.Result{Node: m.incarnation}
}

func (m *Machine) nodeGone(c schema.NodeGone) schema.Result {
	i, ok := m.sessionIndex(c.Node)
	if !ok {
		return schema.Result{}
	}
	s := m.sessions[i]
	for _, cl := range s.claims() {
		m.loseWaiter(cl, schema.CauseNodeGone)
	}
	m.sessions = slices.Delete(m.sessions, i, i+1)
	m.orderTxn().NodeLost(s.node, schema.OrderNodeGone)
	m.grantWaiters()
	return schema.Result{}
}
