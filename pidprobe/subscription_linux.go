package pidprobe

import (
	"bytes"
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// subscriptionTime is how long a subscription lasts after its last renewal. Clients renew
	// theirs every second.
	subscriptionTime = 5 * time.Second
	expireEvery      = time.Second
	// These limit the number of subscriptions, and so the memory and the number of datagrams
	// that one death causes. maxSubscriptions is for all clients together, and
	// maxSourceSubscriptions for one client address (IPv6: one /64 network).
	maxSubscriptions       = 16384
	maxSourceSubscriptions = 1024
	// subscribeRate limits the new subscriptions per second. Each one reads /proc, which is
	// ten times the work of an answer. A client over the limit polls instead, and tries again
	// a second later.
	subscribeRate = 5000
)

// subscriptions tracks which clients want a notice when a process ends. Its Watcher, which needs
// a goroutine and descriptors, is started only at the first subscription.
//
// Invariants: a subscription is counted in all three maps or in none. The watcher watches
// exactly the processes in byProcess, and each of them has a start time. A subscription ends when
// its notice is sent, or when it is not renewed. If the client then asks about the process again,
// it gets a new subscription. A client takes a notice only as a reason to ask again, and relies
// on the answer to that question.
type subscriptions struct {
	conn   *net.UDPConn
	start  time.Time // subscription.renewed counts from this time
	pushed atomic.Uint64

	mu        sync.Mutex
	closed    bool
	watcher   *Watcher // nil until the first subscription
	expiry    *time.Timer
	max       int    // the largest number of processes to watch
	newSubs   bucket // enforces subscribeRate
	byAsker   map[asker]*subscription
	byProcess map[Process]map[*subscription]struct{}
	bySource  map[sourceKey]int
}

// asker is a client, and the process for which it wants a notice.
type asker struct {
	peer netip.AddrPort
	pid  int32
	host string
}

type subscription struct {
	asker   asker
	source  sourceKey
	process Process
	birth   string
	renewed time.Duration

	// The text of the notice, and the control message that sets its source address.
	notice  []byte
	control []byte
}

func newSubscriptions(conn *net.UDPConn, start time.Time) *subscriptions {
	return &subscriptions{
		conn:      conn,
		start:     start,
		max:       fdBudget() / 4,
		byAsker:   make(map[asker]*subscription),
		byProcess: make(map[Process]map[*subscription]struct{}),
		bySource:  make(map[sourceKey]int),
	}
}

// ask makes or renews the subscription for a client's question q. Just before the call, the caller
// must check that the process exists. The parameter host is the host name for the notice. The
// parameter control is the control message that sets the notice's source address. ask returns
// the verdict. If the client now has a subscription, ask also returns the process's birth (see
// birth.go), and the client gets a notice when the process ends.
func (s *subscriptions) ask(now time.Duration, q *question, host []byte, from netip.AddrPort, control []byte) (Verdict, string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub := s.byAsker[asker{from, q.pid, string(q.host)}]
	if sub != nil && string(q.birth) == sub.birth {
		sub.renewed = now
		return Alive, sub.birth
	}
	if s.closed || !s.newSubs.take(now, subscribeRate) {
		return Alive, ""
	}
	p, err := Lookup(q.pid)
	if errors.Is(err, ErrDead) {
		return Dead, ""
	}
	birth := p.birth()
	switch {
	case err != nil || birth == "":
		return Alive, ""
	case p.hasOtherBirth(q.birth), p.beganAfterWait(q.birth):
		return Dead, ""
	}
	if sub != nil {
		// The birth does not match the old subscription, so this question replaces it.
		s.drop(sub)
	}
	source := sourceOf(from.Addr())
	if !s.hasRoom(source, p) {
		return Alive, ""
	}
	s.add(&subscription{
		asker:   asker{from, q.pid, string(q.host)},
		source:  source,
		process: p,
		birth:   birth,
		renewed: now,
		notice:  appendAnswer(nil, q.number, Unknown, host, ""),
		control: bytes.Clone(control),
	})
	return Alive, birth
}

// hasRoom reports whether the limits allow another subscription. Before the first subscription,
// it also starts the watcher.
func (s *subscriptions) hasRoom(from sourceKey, p Process) bool {
	if len(s.byAsker) >= maxSubscriptions || s.bySource[from] >= maxSourceSubscriptions {
		return false
	}
	if s.byProcess[p] == nil && len(s.byProcess) >= s.max {
		return false
	}
	if s.watcher == nil {
		// Ignore the watcher's warnings. If it cannot get a pidfd, it polls the process twice a
		// second. That is still more often than clients ask: once a second.
		w, err := NewWatcher(s.ended, nil)
		if err != nil {
			return false // out of descriptors or memory for now
		}
		s.watcher = w
		s.expiry = time.AfterFunc(expireEvery, s.expire)
	}
	return true
}

func (s *subscriptions) add(sub *subscription) {
	if len(s.byAsker) == 0 {
		s.expiry.Reset(expireEvery)
	}
	s.byAsker[sub.asker] = sub
	s.bySource[sub.source]++
	subs := s.byProcess[sub.process]
	if subs == nil {
		subs = make(map[*subscription]struct{})
		s.byProcess[sub.process] = subs
		_ = s.watcher.Watch(sub.process) // cannot fail: the watcher is open and the pid is valid
	}
	subs[sub] = struct{}{}
}

func (s *subscriptions) drop(sub *subscription) {
	delete(s.byAsker, sub.asker)
	if s.bySource[sub.source]--; s.bySource[sub.source] == 0 {
		delete(s.bySource, sub.source)
	}
	subs := s.byProcess[sub.process]
	delete(subs, sub)
	if len(subs) == 0 {
		delete(s.byProcess, sub.process)
		s.watcher.Unwatch(sub.process)
	}
}

// expire drops subscriptions that were not renewed in time. It runs again as long as any are
// left.
func (s *subscriptions) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest := time.Since(s.start) - subscriptionTime
	for _, sub := range s.byAsker {
		if sub.renewed < oldest {
			s.drop(sub)
		}
	}
	if len(s.byAsker) > 0 && !s.closed {
		s.expiry.Reset(expireEvery)
	}
}

// ended sends the notices for a process that has ended.
func (s *subscriptions) ended(p Process) {
	s.mu.Lock()
	var subs []*subscription
	for sub := range s.byProcess[p] {
		subs = append(subs, sub)
	}
	for _, sub := range subs {
		s.drop(sub)
	}
	s.mu.Unlock()
	for _, sub := range subs {
		// A failed send is ignored: the datagram could as well be lost on the network.
		if _, _, err := s.conn.WriteMsgUDPAddrPort(sub.notice, sub.control, sub.asker.peer); err == nil {
			s.pushed.Add(1)
		}
	}
}

// close drops all subscriptions and sends no notices: the clients keep polling.
func (s *subscriptions) close() {
	s.mu.Lock()
	s.closed = true
	w := s.watcher
	for _, sub := range s.byAsker {
		s.drop(sub)
	}
	if s.expiry != nil {
		s.expiry.Stop()
	}
	s.mu.Unlock()
	if w != nil {
		_ = w.Close()
	}
}
