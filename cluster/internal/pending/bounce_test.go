package pending

import (
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// refusingRoute leads to a node that refuses all commands until begin is called.
type refusingRoute struct {
	pending  *Requests
	mu       sync.Mutex
	accepts  bool
	accepted int
	refused  int
}

func (r *refusingRoute) Send(schema.Proposal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.accepts {
		r.accepted++
		return
	}
	go func() {
		r.pending.Bounce(r)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.refused++
	}()
}

func (r *refusingRoute) begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.accepts = true
}

// await waits until *count is above 0. The parameter count points to r.refused or r.accepted.
func (r *refusingRoute) await(t *testing.T, what string, count *int) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		r.mu.Lock()
		n := *count
		r.mu.Unlock()
		if n > 0 {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("after a minute, the command is not %s", what)
		}
	}
}

// TestACommandIsSentAgainByTheNextRoute changes the leader while a command is unanswered. The
// old leader refuses the command, and the new leader refuses it until its term begins. Then
// the command must reach the new leader.
func TestACommandIsSentAgainByTheNextRoute(t *testing.T) {
	pending := New("n")
	pending.Answer(schema.Ask{}, schema.Result{Node: 1})
	before, next := &refusingRoute{pending: pending}, &refusingRoute{pending: pending}
	pending.SetRoute(before)
	pending.Add(&Call{Command: schema.Tick{}})
	before.await(t, "refused", &before.refused)
	// After a refusal, pending pauses before it retries. During that pause the route changes, and
	// the new route refuses the command too.
	pending.SetRoute(next)
	next.await(t, "refused", &next.refused)
	next.begin()
	next.await(t, "accepted", &next.accepted)
}

// TestLateAnswerToJoinIsIgnored gives a node two answers to its first request to join, both with the
// same incarnation. The second answer comes after the cluster has given up that incarnation.
// The node must not use the incarnation again. Otherwise it would reuse the numbers of old
// requests, and mistake their answers for answers to new requests.
func TestLateAnswerToJoinIsIgnored(t *testing.T) {
	pending := New("n")
	pending.Answer(schema.Ask{}, schema.Result{Node: 1})
	pending.GivenUp(1)
	pending.Answer(schema.Ask{}, schema.Result{Node: 1})
	if inc := pending.Incarnation(); inc != 0 {
		t.Errorf("got incarnation %d, want 0: it is over", inc)
	}
	pending.Answer(schema.Ask{}, schema.Result{Node: 2})
	if inc := pending.Incarnation(); inc != 2 {
		t.Errorf("got incarnation %d, want 2", inc)
	}
}
