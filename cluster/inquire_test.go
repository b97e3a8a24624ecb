package cluster

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
)

// inquiry is a leader and an agent with a table, and pauses of all scopes.
type inquiry struct {
	t             *testing.T
	leader, agent *Node
	fetched       atomic.Int64 // bytes of the leader's answers
}

const (
	inquiredLock = "caf\xe9exclusive-3"
	inquiredPool = "caf\xe9slots-3"
)

func newInquiry(t *testing.T, s *sim) *inquiry {
	q := &inquiry{t: t, leader: s.leader()}
	answers := q.leader.server.answers
	for method, answer := range answers {
		answers[method] = func(ctx context.Context, payload []byte) ([]byte, error) {
			b, err := answer(ctx, payload)
			q.fetched.Add(int64(len(b)))
			return b, err
		}
	}
	s.configure = simAgent
	q.agent = s.start("agent")
	time.Sleep(10 * time.Second) // until the cluster uses the latest format
	fillTable(t, q.leader)
	q.submit(schema.Pause{Scope: schema.ScopePrefix, Name: "caf\xe9exclusive-"}, schema.Pause{Scope: schema.ScopeLock, Name: inquiredLock},
		schema.Pause{Scope: schema.ScopeHost, Name: "h1"}, schema.SetSlots{Lock: inquiredPool, Count: 3},
		schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: inquiredPool, Slots: []uint32{1}}})
	return q
}

func (q *inquiry) submit(commands ...schema.Command) {
	for _, c := range commands {
		if res, err := q.leader.Submit(q.t.Context(), c); err != nil || res.Code == schema.Refused {
			q.t.Fatalf("%+v: got %+v, %v", c, res, err)
		}
	}
}

func (q *inquiry) addHolds(prefix string, n int) {
	for i := range n {
		q.submit(schema.Acquire{Owner: "far_1_eve", Locks: []string{fmt.Sprint(prefix, i)}, Process: schema.Process{Host: "far", PID: 1}})
	}
}

func (q *inquiry) request(n *Node, path string) string {
	r, w := httptest.NewRequestWithContext(q.t.Context(), http.MethodGet, "http://localhost"+path, nil), httptest.NewRecorder()
	NewHTTPServer(n, n.log).Handler.ServeHTTP(w, r)
	if w.Code != http.StatusOK {
		q.t.Errorf("%s answers %s with %d %s", n.Name(), path, w.Code, w.Body)
	}
	return w.Body.String()
}

// nodeRows finds the list of nodes, of which each node has its own view.
var nodeRows = regexp.MustCompile(`<th>Node</th>.*\n.*`)

// compare puts small questions of every kind to both nodes. It returns the bytes that the agent has fetched.
func (q *inquiry) compare() int64 {
	before := q.fetched.Load()
	check := func(name string, ask func(*Node) string) {
		got, want := ask(q.agent), ask(q.leader)
		if got != want || len(want) < 30 {
			q.t.Errorf("%s: the agent answers\n%s\nand the server\n%s", name, got, want)
		}
	}
	for _, path := range []string{
		"/v1/locks?lock=caf%E9exclusive-3", "/v1/locks?prefix=caf", "/v1/locks?on=h1", "/v1/locks?user=user7", "/v1/locks?host=h1",
		"/v1/slots", "/v1/slots/users?lock=caf%E9slots-3", "/v1/pauses", "/v1/hosts",
	} {
		check(path, func(n *Node) string { return q.request(n, path) })
	}
	for _, path := range []string{
		"/console/lock?name=caf%E9slots-3&sort=user", "/console/search?q=user7", "/console/host?name=h1", "/console/hosts", "/console/pools", "/console/graph", "/",
	} {
		check(path, func(n *Node) string {
			_, body, _ := strings.Cut(q.request(n, path), "</div>\n<div>") // the frame has the node's own status
			body, _, _ = strings.Cut(body, "<footer>")
			return nodeRows.ReplaceAllString(body, "")
		})
	}
	drain := schema.Paused{Pause: schema.Pause{Scope: schema.ScopeHost, Name: "h1"}}
	for _, ask := range []question.Question{
		{Topic: question.Waiters, Prefix: "caf\xe9ex"},
		{Topic: question.Drained, Pause: drain},
		{Topic: question.Effect, Pause: drain},
		{Topic: question.Stops, Stale: true},
		{Topic: question.Queues, Prefix: "caf\xe9"},
		{Topic: question.TaskHolds, Task: orders.HoldQuery{Lock: inquiredPool}},
	} {
		check(string(ask.Topic), func(n *Node) string {
			a, err := n.Inquire(q.t.Context(), ask)
			must(q.t, err)
			return string(a.Encode())
		})
	}
	return q.fetched.Load() - before
}

func TestSimulatedAgentFetchesOnlyTheAnswers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		q := newInquiry(t, s)
		q.addHolds("first/", 10)
		small := q.compare()
		q.addHolds("second/", 1200)
		if large := q.compare(); large > small+small/100 { // counts and ages get more digits
			t.Errorf("the agent fetches %d bytes beside 10 other holds, and %d beside 1210", small, large)
		}
		if got, want := q.request(q.agent, "/v1/locks"), q.request(q.leader, "/v1/locks"); got != want {
			t.Errorf("the agent lists the whole table in %d bytes, and the server in %d", len(got), len(want))
		}
	})
}

// The lock rules of the node that the caller asks apply, and those of the leader do not.
func TestSimulatedAgentAppliesItsOwnLockRules(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		q := newInquiry(t, s)
		hide := func(n *Node, prefix string) {
			must(t, n.access.SetRules(t.Context(), []access.Rule{{Prefix: prefix, List: []string{"user:nobody"}}}))
		}
		const hidden, shown = "caf\xe9slots-1", "caf\xe9slots-2"
		hide(q.agent, hidden)
		hide(q.leader, shown)
		for _, path := range []string{"/v1/locks?prefix=caf", "/v1/slots", "/console/search?q=slots"} {
			got := q.request(q.agent, path)
			has := func(lock string) bool { return strings.Contains(got, strings.TrimPrefix(lock, "caf\xe9")) }
			if has(hidden) || !has(shown) {
				t.Errorf("%s: got %s, want %q without %q", path, got, shown, hidden)
			}
		}
		hide(q.leader, hidden)
		q.compare()
	})
}

// Large questions that wait together may share one answer, but only if they agree in every field.
func TestSimulatedWaitingQuestionsGetTheirOwnAnswers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		q := &inquiry{t: t, leader: s.leader()}
		q.addHolds("a/", 1)
		q.addHolds("b/", 2)
		q.addHolds("c/", 4)
		srv, open := q.leader.server, make(chan struct{})
		var asking sync.WaitGroup
		asking.Go(func() { _ = srv.bulk.listings.Do(t.Context(), func() { <-open }) })
		time.Sleep(time.Second) // until the gate is taken
		for _, c := range []struct {
			ask   question.Question
			holds int
		}{
			{question.Question{Topic: question.Locks}, 7},
			{question.Question{Topic: question.Locks}, 7},
			{question.Question{Topic: question.Locks, Prefix: "a/"}, 1},
			{question.Question{Topic: question.Locks, Prefix: "b/"}, 2},
			{question.Question{Topic: question.Locks, User: "nobody"}, 0},
			{question.Question{Topic: question.Locks, Visibility: access.Visibility{{Prefix: "c/", Hides: true}}}, 3},
			{question.Question{Topic: question.Waiters, Prefix: "a/"}, 0},
		} {
			asking.Go(func() {
				b, err := srv.answerQuestion(t.Context(), c.ask.Encode())
				select {
				case <-open:
				default:
					t.Errorf("%+v has not waited at the gate", c.ask)
				}
				a, decodeErr := question.DecodeAnswer(b)
				if err != nil || decodeErr != nil || len(a.Locks.Holds) != c.holds {
					t.Errorf("%+v: got %d holds, want %d (%v, %v)", c.ask, len(a.Locks.Holds), c.holds, err, decodeErr)
				}
			})
		}
		time.Sleep(time.Second) // until all wait
		close(open)
		asking.Wait()
	})
}
