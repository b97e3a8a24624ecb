package pending

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// recordingRoute records the commands that are sent over it.
type recordingRoute struct {
	mu  sync.Mutex // needed because timers also call Send
	got []schema.Proposal
}

func (r *recordingRoute) Send(p schema.Proposal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got = append(r.got, p)
}

// take returns the commands that were sent since the last call.
func (r *recordingRoute) take() []schema.Proposal {
	r.mu.Lock()
	defer r.mu.Unlock()
	got := r.got
	r.got = nil
	return got
}

// pendingTest has the pending requests of a node, and one client. After newPendingTest, the node
// has joined as incarnation 7.
type pendingTest struct {
	t       *testing.T
	pending *Requests
	route   *recordingRoute
	claim   *Claim
	told    []string // the answers and events that the client got, in order
}

func newPendingTest(t *testing.T) *pendingTest {
	pt := &pendingTest{t: t, pending: New("n"), route: &recordingRoute{}}
	pt.pending.SetRoute(pt.route)
	pt.wantSent("join", schema.NodeJoin{Name: "n", Nonce: pt.pending.nonce})
	pt.join(7)
	return pt
}

func (pt *pendingTest) join(inc schema.Incarnation) {
	pt.pending.Answer(schema.Ask{}, schema.Result{Node: inc})
}

// notify records an event for the client.
func (pt *pendingTest) notify(e schema.Event) {
	pt.told = append(pt.told, fmt.Sprintf("%v %d", e.Kind, e.Fence))
}

var amy = schema.Acquire{Owner: "amy", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true}

func (pt *pendingTest) acquire() {
	pt.claim = pt.pending.NewClaim(pt.notify)
	pt.pending.Add(&Call{Command: amy, Claim: pt.claim, Finish: func(_ schema.Ask, res schema.Result) {
		pt.told = append(pt.told, fmt.Sprintf("answer %v %d", res.Code, res.Fence))
	}})
}

func (pt *pendingTest) answer(inc schema.Incarnation, seq uint64, res schema.Result) {
	pt.pending.Answer(schema.Ask{Node: inc, Seq: seq}, res)
}

func (pt *pendingTest) event(e schema.Event, inc schema.Incarnation, seq uint64) {
	e.Ask = schema.Ask{Node: inc, Seq: seq}
	pt.pending.Deliver([]schema.Event{e})
}

// wantSent checks which commands were sent since the last check.
func (pt *pendingTest) wantSent(when string, commands ...schema.Command) {
	pt.t.Helper()
	var got []schema.Command
	for _, p := range pt.route.take() {
		got = append(got, p.Command)
	}
	if fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", commands) {
		pt.t.Errorf("%s: sent %+v, want %+v", when, got, commands)
	}
}

// wantTold checks what the client was told since the last check.
func (pt *pendingTest) wantTold(when string, told ...string) {
	pt.t.Helper()
	if !slices.Equal(pt.told, told) {
		pt.t.Errorf("%s: the client was told %q, want %q", when, pt.told, told)
	}
	pt.told = nil
}

var (
	evGranted    = schema.Event{Kind: schema.EventGranted, Waited: true, Fence: 5, Locks: []string{"a"}}
	evAtOnce     = schema.Event{Kind: schema.EventGranted, Fence: 5, Locks: []string{"a"}}
	evLimit      = schema.Event{Kind: schema.EventReleased, Cause: schema.CauseLimit, Fence: 5, Locks: []string{"a"}}
	evReleased   = schema.Event{Kind: schema.EventReleased, Cause: schema.CauseOwner, Fence: 5, Locks: []string{"a"}}
	evWithdrawn  = schema.Event{Kind: schema.EventWithdrawn, Cause: schema.CauseOwner}
	evSuperseded = schema.Event{Kind: schema.EventSuperseded}
	evSuspended  = schema.Event{Kind: schema.EventSuspended, Fence: 5, Locks: []string{"a"}}
	evNodeGone   = schema.Event{Kind: schema.EventWithdrawn, Cause: schema.CauseNodeGone}

	resGranted = schema.Result{Code: schema.Granted, Fence: 5, Locks: []string{"a"}}
	resQueued  = schema.Result{Code: schema.Queued, QueueNumber: 3}
	resDone    = schema.Result{Code: schema.Done}
)

// TestEventsMayArriveBeforeTheAnswer delivers the events of a request before its answer. This
// happens when a leader is lost together with the answer, and the request is sent again.
func TestEventsMayArriveBeforeTheAnswer(t *testing.T) {
	tests := []struct {
		name   string
		events []schema.Event
		answer schema.Result
		told   []string
		again  bool // the node sends the request again, as a new one
	}{
		{"granted", []schema.Event{evGranted}, resQueued, []string{"answer queued 0", "granted 5"}, false},
		{"granted, and the answer says granted", []schema.Event{evGranted}, resGranted, []string{"answer granted 5"}, false},
		{"every event comes twice", []schema.Event{evGranted, evGranted, evLimit, evLimit}, resQueued, []string{"answer queued 0", "granted 5", "released 5"}, false},
		{"granted and ended, and the answer says granted", []schema.Event{evAtOnce, evLimit}, resGranted, []string{"answer granted 5", "released 5"}, false},
		{"released by its owner", []schema.Event{evAtOnce, evReleased}, resDone, []string{"answer granted 5", "released 5"}, false},
		{"withdrawn by its owner", []schema.Event{evWithdrawn}, resDone, []string{"answer queued 0", "withdrawn 0"}, false},
		{"superseded", []schema.Event{evAtOnce, evSuperseded}, resDone, []string{"answer queued 0", "superseded 0"}, false},
		{"suspended", []schema.Event{evGranted, evSuspended}, resQueued, []string{"answer queued 0", "granted 5", "suspended 5"}, false},
		{"granted at once and suspended, before the client heard of it", []schema.Event{evAtOnce, evSuspended}, resDone, nil, true},
		{"granted at once and ended, before the client heard of it", []schema.Event{evAtOnce, evLimit}, resDone, nil, true},
		{"granted after a wait and ended, before the client heard of it", []schema.Event{evGranted, evLimit}, resDone, nil, true},
		{"ended, but the event has not arrived", []schema.Event{evGranted}, resDone, nil, true},
		{"ended, and no event has arrived", nil, resDone, nil, true},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			pt := newPendingTest(t)
			pt.acquire()
			pt.wantSent("at first", amy)
			for _, e := range tt.events {
				pt.event(e, 7, 1)
			}
			pt.wantTold("before the answer")
			pt.answer(7, 1, tt.answer)
			pt.wantTold("after the answer", tt.told...)
			if !tt.again {
				pt.wantSent("after the answer")
				return
			}
			pt.wantSent("after the answer", amy)
			pt.event(evLimit, 7, 1) // an event of the old request
			pt.answer(7, 2, resQueued)
			pt.event(evGranted, 7, 2)
			pt.wantTold("when asked again", "answer queued 0", "granted 5")
		})
	}
}

// TestRejoinedNodeResumesItsRequests: the cluster gives up a node that still has requests,
// waiters and holds. The node joins again, and sends its unanswered requests again. Then it
// compares its waiters and holds with the table. It queues its waiters again, and attaches to
// the holds that the table still has. If a hold has ended, or a hold or waiter has moved to
// another node, it tells the client.
func TestRejoinedNodeResumesItsRequests(t *testing.T) {
	attach := schema.Renew{Owner: "amy", Fence: 5, Attach: true}
	undo := schema.Withdraw{Ask: schema.Ask{Node: 7, Seq: 1}}
	waits := func(pt *pendingTest) { pt.acquire(); pt.answer(7, 1, resQueued); pt.event(evNodeGone, 7, 1) }
	holds := func(pt *pendingTest) { pt.acquire(); pt.answer(7, 1, resGranted); pt.event(evNodeGone, 7, 99) }
	tests := []struct {
		name  string
		do    func(pt *pendingTest) // happens before the node joins again
		table ClaimState            // the state of the claim in the table when the node joins again
		again []schema.Command      // sent under the new incarnation
		then  schema.Result         // the answer to the first of them
		told  []string
		after []schema.Command // sent after that answer
	}{
		{"a wait", waits, ClaimState{}, []schema.Command{amy}, resGranted, []string{"answer queued 0", "granted 5"}, nil},
		{"a wait that was granted meanwhile", waits, ClaimState{Fence: 5, Locks: []string{"a"}}, []schema.Command{attach}, resDone, []string{"answer queued 0", "granted 5"}, nil},
		{"a wait that has moved to another node", waits, ClaimState{TakenOver: true}, nil, resDone, []string{"answer queued 0", "superseded 0"}, nil},
		{
			"a wait that is refused when it is sent again", waits,
			ClaimState{},
			[]schema.Command{amy},
			schema.Result{Code: schema.Refused, Reason: "no"},
			[]string{"answer queued 0", "withdrawn 0"},
			nil,
		},
		{"a hold", holds, ClaimState{Fence: 5}, []schema.Command{attach}, resDone, []string{"answer granted 5"}, nil},
		{"a hold that has ended", holds, ClaimState{}, nil, resDone, []string{"answer granted 5", "released 5"}, nil},
		{"a hold that has moved to another node", holds, ClaimState{TakenOver: true}, nil, resDone, []string{"answer granted 5", "superseded 5"}, nil},
		{
			"a hold that ends before the node attaches to it", holds,
			ClaimState{Fence: 5},
			[]schema.Command{attach},
			schema.Result{Code: schema.NotHeld},
			[]string{"answer granted 5", "released 5"},
			nil,
		},
		{
			"an unanswered request",
			func(pt *pendingTest) { pt.acquire(); pt.answer(7, 1, schema.Result{Code: schema.Stranger}) },
			ClaimState{},
			[]schema.Command{amy},
			resGranted,
			[]string{"answer granted 5"},
			nil,
		},
		{
			"an unanswered request whose client hangs up meanwhile",
			func(pt *pendingTest) {
				pt.acquire()
				pt.answer(7, 1, schema.Result{Code: schema.Stranger})
				pt.claim.Cancel()
			},
			// The lock may have been granted without the node hearing of it. Only a request with
			// the same owner and id can find that out.
			ClaimState{},
			[]schema.Command{amy},
			resGranted, nil,
			[]schema.Command{schema.Withdraw{Ask: schema.Ask{Node: 8, Seq: 1}}},
		},
		{
			"another request, and a hold",
			func(pt *pendingTest) {
				pt.acquire()
				pt.answer(7, 1, resGranted)
				pt.pending.Add(&Call{Command: schema.Tick{}})
				pt.answer(7, 2, schema.Result{Code: schema.Stranger})
			},
			ClaimState{Fence: 5},
			[]schema.Command{schema.Tick{}, attach},
			resDone,
			[]string{"answer granted 5"},
			nil,
		},
		{
			"a wait whose client hangs up meanwhile",
			func(pt *pendingTest) { waits(pt); pt.claim.Cancel() },
			ClaimState{},
			[]schema.Command{undo},
			resDone,
			[]string{"answer queued 0"},
			nil,
		},
		{
			"a hold whose client hangs up meanwhile",
			func(pt *pendingTest) { holds(pt); pt.claim.Cancel() },
			ClaimState{Fence: 5},
			[]schema.Command{undo},
			resDone,
			[]string{"answer granted 5"},
			nil,
		},
		{
			"a hold whose client needs no more events",
			func(pt *pendingTest) { holds(pt); pt.claim.Forget() },
			ClaimState{Fence: 5},
			nil, resDone,
			[]string{"answer granted 5"},
			nil,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			pt := newPendingTest(t)
			tt.do(pt)
			pt.route.take()
			pt.join(8)
			list := pt.pending.ClaimStates()
			for i := range list {
				list[i].Fence, list[i].TakenOver = tt.table.Fence, tt.table.TakenOver
			}
			pt.pending.Reconcile(append(list, list...))
			pt.wantSent("in the new incarnation", tt.again...)
			pt.answer(7, 1, resGranted) // a late answer, which is ignored
			pt.answer(8, 1, tt.then)
			pt.wantSent("after its answer", tt.after...)
			pt.wantTold("in all", tt.told...)
			if len(pt.pending.pastClaims) > 0 {
				t.Error("the claim still belongs to the old incarnation")
			}
		})
	}
}

// TestResentReleaseIsUnsure loses the answer to a release, and the cluster gives up the
// incarnation that sent it. The node sends the release again, and the answer is that there is
// no hold. The first release may or may not have ended the hold, so the result counts as unsure.
// If no answer was lost, the same result counts as sure.
func TestResentReleaseIsUnsure(t *testing.T) {
	for _, command := range []schema.Command{schema.Release{Fence: 5}, schema.Break{Locks: []string{"a"}, Fence: 5}} {
		for _, lost := range []bool{false, true} {
			pt := newPendingTest(t)
			c := &Call{Command: command}
			c.Finish = func(_ schema.Ask, res schema.Result) {
				pt.told = append(pt.told, fmt.Sprintf("answer %v, unsure: %v", res.Code, c.Unsure(res)))
			}
			pt.pending.Add(c)
			pt.wantSent("release", command)
			inc := schema.Incarnation(7)
			if lost {
				pt.pending.SetRoute(pt.route)
				pt.wantSent("sent again", command)
				pt.answer(7, 1, schema.Result{Code: schema.Stranger})
				pt.wantSent("given up", schema.NodeJoin{Name: "n", Nonce: pt.pending.nonce})
				pt.join(8)
				pt.wantSent("joined again", command)
				inc = 8
			}
			pt.answer(inc, 1, schema.Result{Code: schema.NotHeld})
			pt.wantTold("in the end", fmt.Sprintf("answer not-held, unsure: %v", lost))
		}
	}
}

// TestBreakOfUnknownEffectIsNotRepeated sends a Break without a fence. If the first copy may have
// taken effect, the node must not send a second one: it could end the next owner's hold.
func TestBreakOfUnknownEffectIsNotRepeated(t *testing.T) {
	command := schema.Break{Locks: []string{"a"}}
	for _, lost := range []bool{false, true} {
		pt := newPendingTest(t)
		pt.pending.Add(&Call{Command: command, Finish: func(_ schema.Ask, res schema.Result) {
			pt.told = append(pt.told, fmt.Sprint(res.Code, " ", res.Reason))
		}})
		pt.wantSent("break", command)
		if lost {
			pt.pending.GivenUp(7)
		} else {
			pt.answer(7, 1, schema.Result{Code: schema.Stranger}) // the table has refused the only copy
		}
		pt.wantSent("given up", schema.NodeJoin{Name: "n", Nonce: pt.pending.nonce})
		pt.join(8)
		if lost {
			pt.wantSent("joined again")
			pt.wantTold("in the end", "refused "+perhapsBroken)
		} else {
			pt.wantSent("joined again", command)
		}
	}
}

// After a rejoin, the node attaches to a hold with a Renew, and then the client cancels. A
// Withdraw of a Renew ends no hold. So the node repeats the Acquire, and withdraws that.
func TestRenewedHoldIsRequestedAgainAndThenWithdrawn(t *testing.T) {
	for _, answered := range []bool{true, false} {
		pt := newPendingTest(t)
		pt.acquire()
		pt.answer(7, 1, resGranted)
		pt.event(evNodeGone, 7, 99)
		pt.join(8)
		list := pt.pending.ClaimStates()
		list[0].Fence = 5
		pt.pending.Reconcile(list)
		pt.route.take()
		if answered {
			pt.answer(8, 1, resDone)
		}
		pt.claim.Cancel()
		if !answered {
			pt.wantSent("before the answer")
			pt.answer(8, 1, resDone)
		}
		pt.wantSent("after the answer", amy)
		pt.answer(8, 2, resGranted)
		pt.wantSent("in the end", schema.Withdraw{Ask: schema.Ask{Node: 8, Seq: 2}})
	}
}

func TestCancelAtEveryStage(t *testing.T) {
	undo := schema.Withdraw{Ask: schema.Ask{Node: 7, Seq: 1}}
	t.Run("before it is sent", func(t *testing.T) {
		pt := &pendingTest{t: t, pending: New("n"), route: &recordingRoute{}}
		pt.acquire()
		pt.claim.Cancel()
		pt.pending.SetRoute(pt.route)
		pt.route.take()
		pt.join(7)
		pt.wantSent("once joined")
	})
	t.Run("before its answer", func(t *testing.T) {
		pt := newPendingTest(t)
		pt.acquire()
		pt.wantSent("at first", amy)
		pt.claim.Cancel()
		pt.wantSent("when cancelled", undo)
		pt.pending.SetRoute(pt.route)
		pt.wantSent("with a new leader", undo) // the request itself is not sent again
		pt.answer(7, 1, resGranted)
		pt.answer(7, 2, resDone)
		pt.wantTold("in all")
	})
	for _, stage := range []schema.Result{resQueued, resGranted} {
		t.Run("when "+stage.Code.String(), func(t *testing.T) {
			pt := newPendingTest(t)
			pt.acquire()
			pt.answer(7, 1, stage)
			pt.route.take()
			pt.told = nil
			pt.claim.Cancel()
			pt.claim.Cancel()
			pt.wantSent("when cancelled", undo)
			pt.event(evGranted, 7, 1)
			pt.event(evLimit, 7, 1)
			pt.wantTold("afterwards")
		})
	}
	t.Run("and wait for the answer", func(t *testing.T) {
		pt := newPendingTest(t)
		pt.acquire()
		pt.answer(7, 1, resQueued)
		pt.route.take()
		limited, end := context.WithCancel(t.Context())
		end()
		pt.claim.Withdraw(limited)
		pt.wantSent("given up", undo)
		over := make(chan struct{})
		go func() { defer close(over); pt.claim.Withdraw(t.Context()) }()
		select {
		case <-over:
			t.Error("Withdraw returned before the cluster had answered")
		case <-time.After(20 * time.Millisecond):
		}
		pt.answer(7, 2, resDone)
		<-over
		pt.claim.Withdraw(t.Context())
		pt.wantSent("in the end")
	})
	t.Run("when refused by a leader that did not see the first copy", func(t *testing.T) {
		pt := newPendingTest(t)
		pt.acquire()
		pt.pending.SetRoute(pt.route)
		pt.wantSent("twice", amy, amy)
		pt.answer(7, 1, schema.Result{Code: schema.Refused})
		pt.wantSent("afterwards", undo)
	})
}

// TestReconcileCatchesUpOnMissedEvents compares claims with the table after the node has missed
// events.
func TestReconcileCatchesUpOnMissedEvents(t *testing.T) {
	tests := []struct {
		name  string
		state schema.Result
		table ClaimState
		told  []string
		again bool
	}{
		{"granted meanwhile", resQueued, ClaimState{Fence: 5, Locks: []string{"a"}}, []string{"granted 5"}, false},
		{"still waiting", resQueued, ClaimState{Waiting: true}, nil, false},
		{"neither waiting nor held", resQueued, ClaimState{}, nil, true},
		{"still held", resGranted, ClaimState{Known: 5, Fence: 5}, nil, false},
		{"ended meanwhile", resGranted, ClaimState{Known: 5}, []string{"released 5"}, false},
		{"taken over meanwhile", resGranted, ClaimState{Known: 5, TakenOver: true}, []string{"superseded 5"}, false},
		{"its wait taken over meanwhile", resQueued, ClaimState{TakenOver: true}, []string{"superseded 0"}, false},
		{"the table was read before the grant", resGranted, ClaimState{}, nil, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			pt := newPendingTest(t)
			pt.acquire()
			pt.answer(7, 1, tt.state)
			pt.told = nil
			pt.route.take()
			tt.table.Ask = schema.Ask{Node: 7, Seq: 1}
			pt.pending.Reconcile([]ClaimState{tt.table, tt.table})
			pt.wantTold("after reconcile", tt.told...)
			if tt.again {
				pt.wantSent("after reconcile", amy)
			} else {
				pt.wantSent("after reconcile")
			}
		})
	}
}

// TestRefusedJoinIsRetried refuses a request to join. The node sends it again after a pause.
func TestRefusedJoinIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pt := &pendingTest{t: t, pending: New("n"), route: &recordingRoute{}}
		pt.pending.SetRoute(pt.route)
		pt.route.take()
		pt.pending.Answer(schema.Ask{}, schema.Result{Code: schema.Refused, Reason: "too many nodes have joined"})
		time.Sleep(2 * ResendPause)
		pt.wantSent("after a pause", schema.NodeJoin{Name: "n", Nonce: pt.pending.nonce})
	})
}

// TestOpenCommandsAreBounded adds more commands than may be unanswered at once. All are sent,
// in order. The floor (see schema.Proposal) is never above the number of an unanswered command.
func TestOpenCommandsAreBounded(t *testing.T) {
	pt := newPendingTest(t)
	const all = maxOpen + 1000
	answered := 0
	for range all {
		pt.pending.Add(&Call{Command: schema.Tick{}, Finish: func(schema.Ask, schema.Result) { answered++ }})
	}
	next := uint64(1)
	for next <= all {
		got := pt.route.take()
		if open := len(pt.pending.open); open > maxOpen || len(got) == 0 {
			t.Fatalf("%d commands are open, want at most %d; %d were sent, want more than 0", open, maxOpen, len(got))
		}
		for _, p := range got {
			if p.Ask.Seq != next || p.Floor > p.Ask.Seq {
				t.Fatalf("got command %+v with floor %d, want number %d", p.Ask, p.Floor, next)
			}
			next++
			pt.pending.Answer(p.Ask, resDone)
		}
	}
	if answered != all || pt.pending.floor != all+1 {
		t.Errorf("%d of %d commands are answered, the floor is %d", answered, all, pt.pending.floor)
	}
}

// A node may learn that a hold is ending from an event, an answer or the table.
func TestHolderGetsOneNoticeWhicheverMessageIsLost(t *testing.T) {
	ending := &schema.Ending{Cause: schema.CauseBroken, By: "bob"}
	event := func(pt *pendingTest) { pt.event(schema.Event{Kind: schema.EventEnding, Fence: 5}, 7, 1) }
	table := func(pt *pendingTest) {
		list := pt.pending.ClaimStates()
		list[0].Fence, list[0].Ending = 5, ending
		pt.pending.Reconcile(list)
	}
	for name, learn := range map[string]func(*pendingTest){
		"event":       func(pt *pendingTest) { pt.answer(7, 1, resGranted); event(pt) },
		"early event": func(pt *pendingTest) { event(pt); pt.answer(7, 1, resGranted) },
		"answer":      func(pt *pendingTest) { pt.answer(7, 1, schema.Result{Code: schema.Granted, Fence: 5, Ending: ending}) },
		"table":       func(pt *pendingTest) { pt.answer(7, 1, resGranted); table(pt) },
	} {
		pt := newPendingTest(t)
		pt.acquire()
		learn(pt)
		pt.wantTold(name, "answer granted 5", "ending 5")
		event(pt)
		table(pt)
		pt.event(evLimit, 7, 1)
		pt.wantTold(name+", later", "released 5")
	}
}

// A call that seems to begin only now would not close the failure of its own lost grant.
func TestRequestThatIsSentAgainKeepsTheDateOfItsCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pt, request := newPendingTest(t), amy
		request.Call = schema.Call{Digest: 1, Age: 500}
		pt.pending.Add(&Call{Command: request, Claim: pt.pending.NewClaim(pt.notify), Finish: func(schema.Ask, schema.Result) {}})
		pt.wantSent("at first", request)

		time.Sleep(time.Minute)
		pt.pending.SetRoute(pt.route)
		request.Call.Age = 60_500
		pt.wantSent("to a new leader", request)

		pt.answer(7, 1, schema.Result{Code: schema.Queued})
		time.Sleep(time.Minute)
		pt.pending.Reconcile(pt.pending.ClaimStates())
		request.Call.Age = 120_500
		pt.wantSent("after the table has lost it", request)
	})
}

// A call that seems to have failed only now would be newer than the calls that have done its work.
func TestFailureThatWaitsForALeaderKeepsTheDateOfItsCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pt := newPendingTest(t)
		failure := schema.GiveUp{Owner: "amy", Locks: []string{"a"}}
		failure.Call = schema.Call{Digest: 1, Age: 500}
		pt.pending.SetRoute(nil)
		pt.pending.AddIfRoom(failure)
		for _, age := range []uint32{60_500, 120_500} {
			time.Sleep(time.Minute)
			pt.pending.SetRoute(pt.route)
			failure.Call.Age = age
			pt.wantSent("to a new leader", failure)
		}
	})
}

// The table has forgotten an old request, so a late note could count a waiter as lost that has succeeded elsewhere.
func TestNoteOfALostWaiterExpiresWhereverItWaits(t *testing.T) {
	for place, prepare := range map[string]func(*pendingTest){
		"with a number":   func(*pendingTest) {},
		"before the join": func(pt *pendingTest) { pt.pending.GivenUp(7) },
		"in the backlog": func(pt *pendingTest) {
			for pt.pending.State().Unnumbered == 0 {
				pt.acquire()
			}
		},
	} {
		for outage, want := range map[time.Duration][]string{
			lostNoteLife - time.Second: {"lost", "failed"},
			lostNoteLife + time.Second: {"failed"},
		} {
			synctest.Test(t, func(t *testing.T) {
				pt := newPendingTest(t)
				pt.pending.SetRoute(nil)
				prepare(pt)
				pt.pending.AddIfRoom(schema.GiveUp{Owner: "lost", FailedCall: schema.FailedCall{Lost: true}})
				pt.pending.AddIfRoom(schema.GiveUp{Owner: "failed"})
				time.Sleep(outage)
				pt.pending.SetRoute(pt.route)
				pt.join(8)
				var got []string
				for sent := pt.route.take(); len(sent) > 0; sent = pt.route.take() {
					for _, p := range sent {
						switch c := p.Command.(type) {
						case schema.GiveUp:
							got = append(got, c.Owner)
						case schema.Acquire:
							pt.pending.Answer(p.Ask, resQueued)
						}
					}
				}
				if !slices.Equal(got, want) {
					t.Errorf("%s, after %v: sent the notes %q, want %q", place, outage, got, want)
				}
			})
		}
	}
}
