package locker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

func TestLockAndUnlock(t *testing.T) {
	for _, proto := range []int{1, 2} {
		f := fakeserver.Start(t, proto, nil)
		l := newLocker(t, Options{Locks: []string{"a", "b"}, User: "me"}, f)
		f.Table.Hold("a", "other")
		ctx := t.Context()
		if l.Locked() || l.LockName() != "a" || l.Lost() != nil {
			t.Errorf("proto %d: a new Locker: got locked %v, lock name %q, Lost %v; want false, %q, nil", proto, l.Locked(), l.LockName(), l.Lost(), "a")
		}
		if err := l.Lock(ctx); err != nil {
			t.Fatalf("proto %d: %v", proto, err)
		}
		if !l.Locked() || l.LockName() != "b" || (l.Fence() != 0) != (proto == 2) {
			t.Errorf("proto %d: got locked %v, lock name %q, fence %d; want true, %q, and a fence only with proto 2", proto, l.Locked(), l.LockName(), l.Fence(), "b")
		}
		n := len(f.Requests(transport.VerbLock))
		if err := l.Lock(ctx); err != nil || len(f.Requests(transport.VerbLock)) != n {
			t.Errorf("proto %d: Lock while locked: got error %v, or a request to the server; want neither", proto, err)
		}
		lost := l.Lost()
		if err := l.Unlock(ctx); err != nil {
			t.Errorf("proto %d: %v", proto, err)
		}
		if l.Locked() || f.Table.Owner("b") != "" {
			t.Errorf("proto %d: still locked after Unlock", proto)
		}
		if loss, ok := <-lost; ok {
			t.Errorf("proto %d: Unlock reported the loss %v, want none", proto, loss)
		}
		if err := l.Unlock(ctx); err != nil || len(f.Requests(transport.VerbUnlock)) != 1 {
			t.Errorf("proto %d: second Unlock: got error %v, or a request to the server; want neither", proto, err)
		}
		if proto == 1 {
			testwait.Until(t, "Unlock has opened a second connection", func() bool { return f.Accepted.Load() == 2 })
		}
	}
}

func TestTryAndWaitLimit(t *testing.T) {
	for _, proto := range []int{1, 2} {
		f := fakeserver.Start(t, proto, nil)
		f.Table.Hold("x", "other")
		l := newLocker(t, Options{Locks: []string{"x"}, Try: true}, f)
		if err := l.Lock(t.Context()); !errors.Is(err, ErrBusy) || !strings.Contains(err.Error(), "other") {
			t.Errorf("proto %d: Try: got error %v, want %v with the owner's name", proto, err, ErrBusy)
		}
		l = newLocker(t, Options{Locks: []string{"x"}, WaitLimit: 50 * time.Millisecond}, f)
		if err := l.Lock(t.Context()); !errors.Is(err, ErrTimeout) {
			t.Errorf("proto %d: WaitLimit: got error %v, want %v", proto, err, ErrTimeout)
		}
		if l.Locked() {
			t.Errorf("proto %d: Locked is true without a grant", proto)
		}
	}
}

func TestCancelledLockLeavesTheQueue(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.Table.Hold("x", "other")
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- l.Lock(ctx) }()
	testwait.Until(t, "the request is queued", func() bool { return f.Table.Waiters("x") == 1 })
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v, want %v", err, context.Canceled)
	}
	if n := f.Table.Waiters("x"); n != 0 {
		t.Errorf("got %d waiters, want 0", n)
	}
	f.Table.Free("x")
	if o := f.Table.Owner("x"); o != "" {
		t.Errorf("the cancelled request of %s got the lock", o)
	}
}

func TestGrantThatRacesWithACancelIsNotKept(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	ctx, cancel := context.WithCancel(t.Context())
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		switch q.Verb {
		case transport.VerbLock:
			cancel()
			return true
		case transport.VerbCancel:
			b := transport.Status{Owner: "me", Locked: true, Locks: []string{"x"}, Fence: 5}.Append(nil, 2)
			_, _ = w.Write(transport.Status{Fault: &transport.Fault{Word: transport.WordCancelled}}.Append(b, 2))
			return true
		}
		return false
	})
	l := newLocker(t, Options{Locks: []string{"x"}, User: "me"}, f)
	if err := l.Lock(ctx); !errors.Is(err, context.Canceled) || l.Locked() {
		t.Errorf("got error %v, locked %v; want %v, false", err, l.Locked(), context.Canceled)
	}
	if n := len(f.Requests(transport.VerbUnlock)); n != 0 {
		t.Errorf("got %d UNLOCK requests, want 0: CANCEL ends the grant", n)
	}
}

func TestUnansweredCancelIsFollowedByUnlock(t *testing.T) {
	for _, c := range []struct {
		name     string
		request  [16]byte // Options.Request; if it is set, other processes may use the same id
		releases int
	}{{"own request id", [16]byte{}, 1}, {"shared request id", [16]byte{1}, 0}} {
		t.Run(c.name, func(t *testing.T) { testUnansweredCancel(t, c.request, c.releases) })
	}
}

func testUnansweredCancel(t *testing.T, request [16]byte, releases int) {
	f := fakeserver.Start(t, 2, nil)
	ctx, cancel := context.WithCancel(t.Context())
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb == transport.VerbLock {
			cancel()
		}
		return q.Verb == transport.VerbLock || q.Verb == transport.VerbCancel
	})
	l := newLocker(t, Options{Locks: []string{"x"}, Request: request}, f)
	start := time.Now()
	if err := l.Lock(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v, want %v", err, context.Canceled)
	}
	if d := time.Since(start); d > 2*cancelTime+time.Second {
		t.Errorf("Lock returned after %v, want at most %v", d, 2*cancelTime+time.Second)
	}
	if n := len(f.Requests(transport.VerbUnlock)); n != releases {
		t.Errorf("got %d UNLOCK requests, want %d", n, releases)
	}
}

func TestWaitLimitAppliesDespiteEndlessReplies(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb == transport.VerbLock {
			_, _ = io.WriteString(w, strings.Repeat("place 3\n\nECHO x\nprint_waiting o\nfrob\n", 1000))
		}
		return q.Verb == transport.VerbLock
	})
	l := newLocker(t, Options{Locks: []string{"x"}, WaitLimit: 100 * time.Millisecond}, f)
	if err := l.Lock(t.Context()); !errors.Is(err, ErrTimeout) {
		t.Errorf("got error %v, want %v", err, ErrTimeout)
	}
}

func TestTimeoutSendsUnlockToAnOldServer(t *testing.T) {
	var f *fakeserver.Server
	testwait.Until(t, "a LOCK that is sent within the limit", func() bool { // on a busy machine, the limit may pass first
		f = fakeserver.Start(t, 1, nil)
		f.Table.Hold("x", "other")
		l := newLocker(t, Options{Locks: []string{"x"}, WaitLimit: 30 * time.Millisecond}, f)
		if err := l.Lock(t.Context()); !errors.Is(err, ErrTimeout) {
			t.Fatal(err)
		}
		return len(f.Requests(transport.VerbLock)) > 0
	})
	if len(f.Requests(transport.VerbUnlock)) != 1 {
		t.Error("want one UNLOCK: without it, a grant that arrives after the timeout stays for ever")
	}
}

func TestWaiterKeepsItsPlaceOnAnotherServer(t *testing.T) {
	shared := fakeserver.NewTable()
	a, b := fakeserver.Start(t, 2, shared), fakeserver.Start(t, 2, shared)
	shared.Hold("x", "other")
	var places []int
	l := newLocker(t, Options{Locks: []string{"x"}, Hooks: Hooks{Place: func(n int) { places = append(places, n) }}}, a, b)
	done := make(chan error, 1)
	go func() { done <- l.Lock(t.Context()) }()
	testwait.Until(t, "the request is queued", func() bool { return shared.Waiters("x") == 1 })
	second := newLocker(t, Options{Locks: []string{"x"}, User: "second"}, b)
	go func() { _ = second.Lock(t.Context()) }()
	testwait.Until(t, "the second request is queued", func() bool { return shared.Waiters("x") == 2 })
	a.SetDown(true)
	testwait.Until(t, "the first client asks the other server", func() bool { return len(b.Requests(transport.VerbLock)) == 2 })
	shared.Free("x")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	qa, qb := a.Requests(transport.VerbLock)[0], b.Requests(transport.VerbLock)
	if qa.ID == [16]byte{} || (qa.ID != qb[0].ID && qa.ID != qb[1].ID) {
		t.Fatal("the retry has another request id, want the same")
	}
	mine := slices.IndexFunc(qb, func(q transport.Request) bool { return q.ID == qa.ID })
	if qa.Turn != 1 || qb[mine].Turn != 2 {
		t.Errorf("got turn %d, and then %d; want 1, and then 2", qa.Turn, qb[mine].Turn)
	}
	if shared.Waiters("x") != 1 || shared.Owner("x") != l.User() {
		t.Errorf("got owner %q and %d waiters, want %q and 1: the client has lost its place in the queue", shared.Owner("x"), shared.Waiters("x"), l.User())
	}
	for _, p := range places {
		if p != 1 {
			t.Errorf("got the places %v, want only 1", places)
		}
	}
	if l.servers.first().Name != b.Addr() {
		t.Errorf("the first server to try is %s, want %s, which answered last", l.servers.first().Name, b.Addr())
	}
}

// A request may have reached a server whose connection then broke. That server could still get
// the lock for the client. A client that gives up therefore withdraws the request at another
// server.
func TestRequestToALostServerIsWithdrawn(t *testing.T) {
	shared := fakeserver.NewTable()
	a, b := fakeserver.Start(t, 2, shared), fakeserver.Start(t, 2, shared)
	a.SetIntercept(func(q transport.Request, _ io.Writer) bool {
		if q.Verb == transport.VerbLock {
			a.SetDown(true)
		}
		return q.Verb == transport.VerbLock
	})
	b.SetIntercept(func(q transport.Request, _ io.Writer) bool {
		if q.Verb == transport.VerbLock {
			b.Cut()
		}
		return q.Verb == transport.VerbLock
	})
	for name, o := range map[string]Options{
		"all tries failed":  {ConnectTries: 1},
		"named job":         {ConnectTries: 1, Job: Job{Name: "export"}},
		"timeout":           {ConnectTries: 1000, WaitLimit: time.Second},
		"shared request id": {ConnectTries: 1, Request: [16]byte{1}},
	} {
		a.SetDown(false)
		before := len(b.Requests(transport.VerbUnlock))
		o.Locks = []string{"x"}
		if err := newLocker(t, o, a, b).Lock(t.Context()); err == nil {
			t.Fatalf("%s: Lock succeeded, want an error", name)
		}
		locks := a.Requests(transport.VerbLock)
		lost, unlocks := locks[len(locks)-1], b.Requests(transport.VerbUnlock)[before:]
		if o.Request != [16]byte{} {
			if lost.Turn != 0 || len(unlocks) != 0 {
				t.Errorf("%s: got turn %d, %d UNLOCK requests; want 0, 0: another process may have the lock under this id", name, lost.Turn, len(unlocks))
			}
			continue
		}
		if lost.Turn == 0 || len(unlocks) != 1 || unlocks[0].ID != lost.ID || unlocks[0].Fence != 0 {
			t.Fatalf("%s: got turn %d, UNLOCK requests %+v; want a turn, and one UNLOCK with the id of the LOCK and no fence", name, lost.Turn, unlocks)
		}
		if o.Job.Name != "" && !unlocks[0].Exit.NotRun {
			t.Errorf("%s: the withdrawal looks like the release after a run", name)
		}
	}
}

func TestWaiterFollowsAMovedReply(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.Table.Hold("x", "other")
	moved := false
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb != transport.VerbLock || moved {
			return false
		}
		moved = true
		_, _ = w.Write(transport.AppendMoved(transport.AppendWaiting(nil, "other", 1), []string{"bad", "127.0.0.1:1", ":5", "h:99999"}))
		return true
	})
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	done := make(chan error, 1)
	go func() { done <- l.Lock(t.Context()) }()
	testwait.Until(t, "the client has asked again", func() bool { return f.Table.Waiters("x") == 1 })
	f.Table.Free("x")
	if err := <-done; err != nil {
		t.Errorf("Lock: %v", err)
	}
	if n := len(l.servers.Names()); n != 2 {
		t.Errorf("got %d servers, want 2: the first one, and the one valid address of the reply", n)
	}
}

func TestOwnerIsToldOfABrokenLock(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	breaker := newLocker(t, Options{Locks: []string{"x"}, User: "admin"}, f)
	broken, err := breaker.BreakLock(t.Context())
	if err != nil || len(broken) != 1 || broken[0] != l.User() {
		t.Errorf("BreakLock: got %q, %v; want %q", broken, err, l.User())
	}
	select {
	case loss := <-l.Lost():
		if want := (Loss{Cause: CauseBroken, By: "admin"}); loss != want {
			t.Errorf("got the loss %v, want %v", loss, want)
		}
	case <-time.After(testTimeout):
		t.Fatalf("Lost reported nothing within %v", testTimeout)
	}
	if l.Locked() {
		t.Error("Locked is true after the loss")
	}
	if err := l.Unlock(t.Context()); !errors.Is(err, ErrLost) {
		t.Errorf("Unlock: got error %v, want %v", err, ErrLost)
	}
	testwait.Until(t, "the owner has closed its connection", func() bool { return f.Open.Load() == 0 })
	if err := l.Lock(t.Context()); err != nil || !l.Locked() {
		t.Errorf("Lock after a loss: %v", err)
	}
}

// A repeated BREAK_LOCK could end the hold of the next owner.
func TestBreakIsNotRepeatedAfterALostAnswer(t *testing.T) {
	for name, answer := range map[string]string{
		"no answer": "",
		"no leader": "owner \nlocked 0\nerror no_leader 1 of 3 servers reachable\n\n\n",
	} {
		dying, next := fakeserver.Start(t, 2, nil), fakeserver.Start(t, 2, nil)
		dying.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb != transport.VerbBreak {
				return false
			}
			_, _ = io.WriteString(w, answer)
			if answer == "" {
				go dying.Cut()
			}
			return true
		})
		_, err := newLocker(t, Options{Locks: []string{"x"}}, dying, next).BreakLock(t.Context())
		if err == nil || !strings.Contains(err.Error(), "may have been broken") {
			t.Errorf("%s: got error %v, want one that says that the locks may have been broken", name, err)
		}
		if n := len(next.Requests(transport.VerbBreak)); n != 0 {
			t.Errorf("%s: the next server got %d requests to break the lock, want none", name, n)
		}
	}
}

func TestBreakSkipsAServerThatIsDown(t *testing.T) {
	down, up := fakeserver.Start(t, 2, nil), fakeserver.Start(t, 2, nil)
	down.SetDown(true)
	if _, err := newLocker(t, Options{Locks: []string{"x"}}, down, up).BreakLock(t.Context()); err != nil {
		t.Errorf("got error %v, want an answer from the other server", err)
	}
}

func TestHoldIsRenewedAtAnotherServer(t *testing.T) {
	shared := fakeserver.NewTable()
	a, b := fakeserver.Start(t, 2, shared), fakeserver.Start(t, 2, shared)
	l := newLocker(t, Options{Locks: []string{"x"}}, a, b)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	fence := l.Fence()
	a.SetDown(true)
	testwait.Until(t, "the client sends RENEW to the other server", func() bool { return len(b.Requests(transport.VerbRenew)) > 0 })
	if q := b.Requests(transport.VerbRenew)[0]; q.Fence != fence {
		t.Errorf("RENEW has fence %d, want %d", q.Fence, fence)
	}
	testwait.Until(t, "the other server has renewed the hold", func() bool { return shared.Renewed("x") })
	shared.Lose("x", CauseLimit)
	if loss := <-l.Lost(); loss.Cause != CauseLimit {
		t.Errorf("got the loss %v over the new connection, want %s", loss, CauseLimit)
	}
}

func TestHoldLostWhileDisconnectedIsReported(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.SetDown(true)
	f.Table.Free("x")
	f.SetDown(false)
	if loss := <-l.Lost(); loss.Cause != CauseUnknown {
		t.Errorf("got the loss %v, want %s", loss, CauseUnknown)
	}
}

// longLimit is too far away for the pinger of a new hold to look at it.
const longLimit = 2*holdtime.PingInterval + time.Second

// grantEndingIn returns a grant that has only the given time left of longLimit.
func grantEndingIn(left time.Duration) Grant {
	time.Sleep(longLimit - bootTime()) // no grant is older than the boot
	return Grant{Locks: []string{"x"}, Fence: 1, Since: bootTime() - longLimit + left}
}

// A client that has reconnected shortly before the end of the hold limit reports the loss at the
// limit, even if no server does.
func TestHoldLimitIsNoticedAfterAReconnect(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := fakeserver.StartVirtual(t, "a", nil)
		f.Table.Hold("x", "u")
		host := fakeserver.VirtualHost(f)
		grant := Grant{Locks: []string{"x"}, Fence: 1, Since: host.Clock() - longLimit + time.Second}
		start := time.Now()
		l, err := Adopt(Options{Hosts: []string{f.Addr()}, User: "u", Locks: []string{"x"}, HoldLimit: longLimit, Simulated: host}, grant)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		loss := <-l.Lost()
		if d := time.Since(start); loss.Cause != CauseLimit || d < time.Second || d > time.Second+time.Millisecond {
			t.Errorf("got the loss %v after %v, want %s after 1s", loss, d, CauseLimit)
		}
	})
}

// The cluster does not count an outage, so it may take such a release for an ordinary one.
func TestFailureAtTheClientsOwnLimitIsReported(t *testing.T) {
	t.Parallel()
	for status, want := range map[uint8]transport.Exit{0: {}, 76: {Known: true, Status: 76}} {
		f := fakeserver.Start(t, 2, nil)
		f.Table.Hold("x", "u")
		l, err := Adopt(Options{Hosts: []string{f.Addr()}, User: "u", Locks: []string{"x"}, HoldLimit: longLimit, Notice: time.Minute},
			grantEndingIn(100*time.Millisecond))
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		<-l.Lost()
		err = l.Finish(t.Context(), status)
		sent := f.Requests(transport.VerbUnlock)
		if !errors.Is(err, ErrLost) || len(sent) != 1 || sent[0].Exit != want {
			t.Errorf("Finish(%d) returned %v and sent %+v; want ErrLost, and one UNLOCK with %+v", status, err, sent, want)
		}
	}
}

func TestClientLeavesASilentServer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		shared := fakeserver.NewTable()
		a, b := fakeserver.StartVirtual(t, "a", shared), fakeserver.StartVirtual(t, "b", shared)
		l := newLocker(t, Options{Locks: []string{"x"}, Simulated: fakeserver.VirtualHost(a, b)}, a, b)
		if err := l.Lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		a.Mute.Store(true)
		deadline := time.Now().Add(2 * testTimeout)
		for len(b.Requests(transport.VerbRenew)) == 0 {
			if time.Now().After(deadline) {
				t.Fatal("the client has sent no RENEW to the other server, though the first one does not answer")
			}
			time.Sleep(10 * time.Millisecond)
		}
		if d := time.Since(start); d > 12*time.Second {
			t.Errorf("the client left the silent server after %v, want at most 12s", d)
		}
		if !l.Locked() {
			t.Error("the change of servers has lost the lock")
		}
	})
}

func TestLeaseIsRenewedAndLostInTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := fakeserver.StartVirtual(t, "a", nil)
		const lease = 2 * time.Second
		l := newLocker(t, Options{Locks: []string{"x"}, Lease: lease, Simulated: fakeserver.VirtualHost(f)}, f)
		if err := l.Lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		testwait.Until(t, "the client has sent 5 RENEW requests", func() bool { return len(f.Requests(transport.VerbRenew)) >= 5 })
		if !l.Locked() {
			t.Fatal("the lock was lost, though its lease was renewed")
		}
		f.Mute.Store(true)
		start := time.Now()
		loss := <-l.Lost()
		if d := time.Since(start); loss.Cause != CauseLease || d > lease {
			t.Errorf("got the loss %v, %v after the last answer; want %s within %v", loss, d, CauseLease, lease)
		}
	})
}

// The first UNLOCK gets no answer. So the client does not know whether this UNLOCK ended the
// hold, or whether the hold had already ended. The answer to the second UNLOCK says how the
// hold ended. Unlock returns nil only if an UNLOCK of the client ended it.
func TestUnlockAfterALostAnswer(t *testing.T) {
	tests := map[string]struct {
		answered string // the server's line about the ended hold, before the error "lost"
		twice    bool   // the first Unlock is cancelled, and the test calls Unlock again
		want     error
	}{
		"ended by this Unlock":                {"lost 1 owner\n", false, nil},
		"broken before":                       {"lost 1 broken bob\n", false, ErrLost},
		"the line is about another hold":      {"lost 7 owner\n", false, ErrUncertain},
		"the job was put on disk":             {"lost 1 suspended\n", false, ErrSuspended},
		"the server does not remember":        {"", false, ErrUncertain},
		"ended by the first Unlock":           {"lost 1 owner\n", true, nil},
		"ended before the first Unlock":       {"lost 1 limit\n", true, ErrLost},
		"the server does not remember, twice": {"", true, ErrUncertain},
		"the server does not know the cause":  {"lost 1 unknown\n", false, ErrLost},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			f := fakeserver.Start(t, 2, nil)
			l := newLocker(t, Options{Locks: []string{"x"}}, f)
			if err := l.Lock(t.Context()); err != nil {
				t.Fatal(err)
			}
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			var n atomic.Int32
			f.SetIntercept(func(q transport.Request, w io.Writer) bool {
				if q.Verb != transport.VerbUnlock {
					return false
				}
				if n.Add(1) == 1 {
					f.Table.Free("x")
					if tt.twice {
						giveUp()
					} else {
						f.Cut()
					}
					return true
				}
				_, _ = io.WriteString(w, tt.answered)
				_, _ = w.Write(transport.Status{Fault: &transport.Fault{Word: transport.WordLost}}.Append(nil, 2))
				return true
			})
			err := l.Unlock(ctx)
			if tt.twice {
				if !errors.Is(err, context.Canceled) {
					t.Fatalf("first Unlock: got error %v, want %v", err, context.Canceled)
				}
				err = l.Unlock(t.Context())
			}
			if !errors.Is(err, tt.want) || (err == nil) != (tt.want == nil) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
			f.SetIntercept(nil)
			if err := l.Unlock(t.Context()); err != nil {
				t.Errorf("Unlock of an unlocked Locker: got error %v, want none", err)
			}
			if err := l.Lock(t.Context()); err != nil {
				t.Errorf("Lock after Unlock: got error %v, want none", err)
			}
		})
	}
}

// The first UNLOCK is answered with the error "lost". So the hold had already ended, whatever
// cause the server gives.
func TestUnlockOfALostLockFails(t *testing.T) {
	for _, said := range []string{"", "lost 1 owner\n", "lost 1 limit\n"} {
		f := fakeserver.Start(t, 2, nil)
		l := newLocker(t, Options{Locks: []string{"x"}}, f)
		if err := l.Lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb != transport.VerbUnlock {
				return false
			}
			_, _ = io.WriteString(w, said)
			_, _ = w.Write(transport.Status{Fault: &transport.Fault{Word: transport.WordLost}}.Append(nil, 2))
			return true
		})
		if err := l.Unlock(t.Context()); !errors.Is(err, ErrLost) {
			t.Errorf("the server answered %q: got error %v, want %v", said, err, ErrLost)
		}
	}
}

func TestUnlockCanBeRepeatedAfterAFailure(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	if err := l.Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.SetDown(true)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := l.Unlock(ctx); err == nil {
		t.Error("Unlock without a server succeeded, want an error")
	}
	if l.Locked() {
		t.Error("Locked is true after Unlock, though it is not known whether the lock is still held")
	}
	f.SetDown(false)
	if err := l.Unlock(t.Context()); err != nil || f.Table.Owner("x") != "" {
		t.Errorf("second Unlock: got error %v, owner %q; want none", err, f.Table.Owner("x"))
	}
}

func TestLockWithoutAServer(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.StopListening()
	var down error
	retries := 0
	l := newLocker(t, Options{ConnectTries: 3, Hooks: Hooks{
		Down:  func(err error) { down = err },
		Retry: func(time.Duration, error) { retries++ },
	}}, f)
	err := l.Lock(t.Context())
	if !errors.Is(err, ErrNoServer) || down == nil || retries != 2 {
		t.Errorf("Lock returned %v, Hooks.Down got %v, and there were %d retries; want %v from Lock, an error for Hooks.Down, and 2 retries", err, down, retries, ErrNoServer)
	}
	if !strings.Contains(err.Error(), f.Addr()) {
		t.Errorf("got error %q, want one with the server's address %s", err, f.Addr())
	}
	if h := l.PingStatus(t.Context()); h.OK || !strings.HasPrefix(h.Status, "No response from lockerd on ") {
		t.Errorf("PingStatus: got %+v, want no response", h)
	}
}

func TestOldServerDoesNotSupportNewOptions(t *testing.T) {
	f := fakeserver.Start(t, 1, nil)
	for name, o := range map[string]Options{
		"shared": {Shared: true},
		"slots":  {Slots: 2},
		"take":   {Take: 2},
		"newest": {Newest: true},
		"reason": {Reason: "x"},
		"all":    {Locks: []string{"a", "b"}, All: true},
		"lease":  {Lease: time.Minute},
		"fence":  {NeedFence: true},
	} {
		if err := newLocker(t, o, f).Lock(t.Context()); !errors.Is(err, ErrUnsupported) {
			t.Errorf("%s: got error %v, want %v", name, err, ErrUnsupported)
		}
	}
	if n := len(f.Requests(transport.VerbLock)); n != 0 {
		t.Errorf("got %d LOCK requests, want 0", n)
	}
	if _, err := newLocker(t, Options{}, f).Table(t.Context()); !errors.Is(err, ErrUnsupported) {
		t.Errorf("Table: got error %v, want %v", err, ErrUnsupported)
	}
}

func TestInvalidGrantIsAnError(t *testing.T) {
	for name, tc := range map[string]struct {
		answer string
		want   error
	}{
		"another owner":      {"owner other\nlocked 1\nlockname x\nfence 7\n\n\n", ErrRefused},
		"another lock":       {"owner me\nlocked 1\nlockname y\nfence 7\n\n\n", ErrRefused},
		"no lock name":       {"owner me\nlocked 1\nfence 7\n\n\n", ErrRefused},
		"no fence":           {"owner me\nlocked 1\nlockname x\n\n\n", ErrRefused},
		"two locks":          {"owner me\nlocked 1\nlockname x\nlockname y\nfence 7\n\n\n", ErrRefused},
		"not locked":         {"owner other\nlocked 0\n\n\n", ErrNoServer},
		"half a block":       {"owner me\nlocked 1\nlockname x\n", ErrNoServer},
		"empty":              {"", ErrNoServer},
		"bad number":         {"owner me\nlocked 1\nlockname x\nfence -1\n\n\n", ErrNoServer},
		"endless line":       {"owner " + strings.Repeat("x", transport.MaxReplyLine+1), ErrNoServer},
		"refused":            {"owner \nlocked 0\nerror refused has 2 slots\n\n\n", ErrRefused},
		"bad request":        {"owner \nlocked 0\nerror bad_request what\n\n\n", ErrRefused},
		"superseded":         {"owner \nlocked 0\nerror superseded\n\n\n", ErrSuperseded},
		"timeout":            {"owner \nlocked 0\nerror timeout\n\n\n", ErrTimeout},
		"unknown error word": {"owner \nlocked 0\nerror frobbed\n\n\n", ErrRefused},
	} {
		t.Run(name, func(t *testing.T) {
			f := fakeserver.Start(t, 2, nil)
			f.SetIntercept(func(q transport.Request, w io.Writer) bool {
				if q.Verb != transport.VerbLock {
					return false
				}
				_, _ = io.WriteString(w, tc.answer)
				if tc.want == ErrNoServer { // in the other cases, an early cut would change the error
					go func() { time.Sleep(20 * time.Millisecond); f.Cut() }()
				}
				return true
			})
			l := newLocker(t, Options{Locks: []string{"x"}, User: "me"}, f)
			if err := l.Lock(t.Context()); !errors.Is(err, tc.want) {
				t.Errorf("got %v, want %v", err, tc.want)
			}
			if l.Locked() {
				t.Error("Locked is true, want false")
			}
		})
	}
}

func TestLockRetriesUntilThereIsALeader(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	n := 0
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		if q.Verb != transport.VerbLock {
			return false
		}
		if n++; n > 3 {
			return false
		}
		_, _ = io.WriteString(w, "owner \nlocked 0\nerror no_leader 1 of 3 servers reachable\n\n\n")
		return true
	})
	l := newLocker(t, Options{ConnectTries: 1}, f)
	if err := l.Lock(t.Context()); err != nil || n != 4 {
		t.Errorf("got error %v after %d requests, want success after 4", err, n)
	}
}

// If a server has reached its limit of connections, the client asks the next server of the
// list.
func TestClientLeavesAFullServer(t *testing.T) {
	full, free := fakeserver.Start(t, 2, nil), fakeserver.Start(t, 2, nil)
	full.SetIntercept(func(q transport.Request, w io.Writer) bool {
		_, _ = io.WriteString(w, "owner \nlocked 0\nerror too_many the server has its 70 connections\n\n\n")
		return true
	})
	for _, o := range []Options{{}, {Try: true}, {Shared: true}} {
		o.ConnectTries = 1
		if err := newLocker(t, o, full, free).Lock(t.Context()); err != nil {
			t.Errorf("%+v: got error %v, want the lock from the other server", o, err)
		}
	}
	if err := newLocker(t, Options{ConnectTries: 1}, full).Lock(t.Context()); !errors.Is(err, ErrNoServer) || !strings.Contains(err.Error(), "70 connections") {
		t.Errorf("with no other server: got error %v, want %v with the server's reason", err, ErrNoServer)
	}
}

func TestTryWaitsOnlyBrieflyForALeader(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		f := fakeserver.StartVirtual(t, "a", nil)
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb == transport.VerbLock {
				_, _ = io.WriteString(w, "owner \nlocked 0\nerror no_leader 1 of 3 servers reachable\n\n\n")
			}
			return q.Verb == transport.VerbLock
		})
		l := newLocker(t, Options{ConnectTries: 1, Try: true, Simulated: fakeserver.VirtualHost(f)}, f)
		start := time.Now()
		err := l.Lock(t.Context())
		if !errors.Is(err, ErrNoServer) || !strings.Contains(err.Error(), "1 of 3 servers reachable") {
			t.Errorf("got error %v, want %v with the server's reason", err, ErrNoServer)
		}
		if d := time.Since(start); d > 2*electionTime {
			t.Errorf("Lock returned after %v, want at most %v", d, 2*electionTime)
		}
	})
}

func TestClientReportsADeadOwnerOnItsHost(t *testing.T) {
	dead := exec.Command("true")
	if err := dead.Start(); err != nil {
		t.Fatal(err)
	}
	pid := int32(dead.Process.Pid) // stays a zombie until Wait
	defer func() { _ = dead.Wait() }()
	testwait.Until(t, "the process is a zombie", func() bool { return isDead(int(pid)) })
	for _, proto := range []int{1, 2} {
		f := fakeserver.Start(t, proto, nil)
		f.Table.Hold("x", "other")
		sent := false
		f.SetIntercept(func(q transport.Request, w io.Writer) bool {
			if q.Verb == transport.VerbLock && !sent {
				sent = true
				var b []byte
				if proto == 2 {
					b = transport.AppendProto(b, "fake")
				}
				b = transport.AppendWaiting(b, "other", 0)
				b = transport.AppendCheck(b, "x", FQDN(), int32(os.Getpid())) // alive
				b = transport.AppendCheck(b, "x", "elsewhere", pid)
				b = transport.AppendCheck(b, "x", FQDN(), pid)
				b = transport.AppendCheck(b, "x", FQDN(), pid)
				b = append(b, "autounlock_check x "+FQDN()+" 1\n"...) // as a server without DEAD_PID sends it
				_, _ = w.Write(b)
				return true
			}
			return false
		})
		l := newLocker(t, Options{Locks: []string{"x"}, Autounlock: true, WaitLimit: time.Second}, f)
		_ = l.Lock(t.Context())
		q := f.Requests(transport.VerbDeadPID)
		if len(q) != 1 || q[0].DeadHost != FQDN() || q[0].DeadPID != pid {
			t.Errorf("proto %d: got the DEAD_PID requests %+v, want one for pid %d on %s", proto, q, pid, FQDN())
		}
	}
}

func TestQueries(t *testing.T) {
	for _, proto := range []int{1, 2} {
		f := fakeserver.Start(t, proto, nil)
		l := newLocker(t, Options{Locks: []string{"x"}}, f)
		if o, err := l.Owner(t.Context()); o != "" || err != nil {
			t.Errorf("proto %d: free lock: got owner %q, error %v; want none", proto, o, err)
		}
		f.Table.Hold("x", "other")
		if o, err := l.Owner(t.Context()); o != "other" || err != nil {
			t.Errorf("proto %d: got owner %q, error %v; want %q", proto, o, err, "other")
		}
		list, err := l.LockList(t.Context())
		if err != nil || len(list) != 1 || list[0] != (Entry{"x", "other"}) {
			t.Errorf("proto %d: LockList: got %v, %v; want x, held by other", proto, list, err)
		}
		if h := l.PingStatus(t.Context()); !h.OK || !strings.HasSuffix(h.Status, " second response on "+f.Addr()) {
			t.Errorf("proto %d: PingStatus: got %+v, want a response of %s", proto, h, f.Addr())
		}
		if proto == 2 {
			table, err := l.Table(t.Context())
			if err != nil || len(table.Holds) != 1 || table.Holds[0].Owner != "other" || table.Holds[0].Fence != 1 {
				t.Errorf("Table: got %+v, %v; want one hold of other with fence 1", table, err)
			}
		}
	}
}

// Other programs may listen at the address. A load balancer whose servers are down accepts
// connections and resets them. A web server or an SSH server answers in its own protocol.
func TestPingFailsWithoutALockServer(t *testing.T) {
	testenv.Slow(t)
	for name, serve := range map[string]func(*net.TCPConn){
		"reset": func(c *net.TCPConn) { _ = c.SetLinger(0) },
		"HTTP":  func(c *net.TCPConn) { fmt.Fprint(c, "HTTP/1.1 400 Bad Request\r\n\r\n") },
		"SSH":   func(c *net.TCPConn) { fmt.Fprint(c, "SSH-2.0-OpenSSH_9.2\r\n"); _, _ = io.Copy(io.Discard, c) },
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		go func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				serve(c.(*net.TCPConn))
				c.Close()
			}
		}()
		l, err := New(Options{Hosts: []string{ln.Addr().String()}})
		if err != nil {
			t.Fatal(err)
		}
		if h := l.PingStatus(t.Context()); h.OK {
			t.Errorf("%s: got %q, want no response", name, h.Status)
		}
	}
}

func TestTableWithInvalidJSONIsAnError(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.SetIntercept(func(q transport.Request, w io.Writer) bool {
		_, _ = io.WriteString(w, "hold {\"lock\":\n\n")
		return q.Verb == transport.VerbHolds
	})
	if _, err := newLocker(t, Options{}, f).Table(t.Context()); !errors.Is(err, transport.ErrReply) {
		t.Errorf("got error %v, want %v", err, transport.ErrReply)
	}
}

func TestClose(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	for _, tc := range []struct {
		name string
		o    Options
		kept bool
	}{
		{"default", Options{Locks: []string{"x"}}, false},
		{"KeepOnClose", Options{Locks: []string{"y"}, KeepOnClose: true}, true},
		{"PID of another process", Options{Locks: []string{"z"}, PID: os.Getppid()}, true},
	} {
		l := newLocker(t, tc.o, f)
		if err := l.Lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := l.Close(); err != nil {
			t.Errorf("%s: Close: %v", tc.name, err)
		}
		if kept := f.Table.Owner(tc.o.Locks[0]) != ""; kept != tc.kept {
			t.Errorf("%s: lock held after Close: %v, want %v", tc.name, kept, tc.kept)
		}
		if err := l.Lock(t.Context()); !errors.Is(err, ErrClosed) {
			t.Errorf("%s: Lock after Close: got error %v, want %v", tc.name, err, ErrClosed)
		}
		if err := l.Close(); err != nil {
			t.Errorf("%s: second Close: %v", tc.name, err)
		}
	}
}

func TestVerboseLines(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.Table.Hold("x", "other")
	var text strings.Builder
	l := newLocker(t, Options{Locks: []string{"x"}, Verbose: &text}, f)
	done := make(chan error, 1)
	go func() { done <- l.Lock(t.Context()) }()
	testwait.Until(t, "the request is queued", func() bool { return f.Table.Waiters("x") == 1 })
	f.Table.Free("x")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	got := strings.Split(text.String(), "\n")
	if len(got) != 3 || !strings.HasPrefix(got[0], "Waiting for lock from other at ") || !strings.HasPrefix(got[1], "Obtained lock at ") {
		t.Errorf("got %q, want a line about the wait and one about the grant", got)
	}
}

func TestIsDead(t *testing.T) {
	if isDead(os.Getpid()) || isDead(1) || isDead(0) || isDead(-1) {
		t.Errorf("got true for the pid of this process (%d), 1, 0 or -1; want false", os.Getpid())
	}
	c := exec.Command("sleep", "1000")
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	if isDead(c.Process.Pid) {
		t.Error("got true for a sleeping process, want false")
	}
	_ = c.Process.Signal(syscall.SIGKILL)
	testwait.Until(t, "isDead is true for a zombie", func() bool { return isDead(c.Process.Pid) })
	_ = c.Wait()
	if !isDead(c.Process.Pid) {
		t.Error("got false for a reaped process, want true")
	}
}

// A program that locks again right after Unlock uses the same connection. The connection closes
// soon after the last Unlock, even without Close. If the connection is lost before the next
// Lock, Lock makes a new one.
func TestLocksInARowShareAConnection(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	l := newLocker(t, Options{Locks: []string{"x"}}, f)
	lockTenTimes := func(want int64) {
		t.Helper()
		for range 10 {
			if err := l.Lock(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := l.Unlock(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if n := f.Accepted.Load(); n != want {
			t.Errorf("got %d connections since the start, want %d", n, want)
		}
	}
	lockTenTimes(1)
	f.Cut()
	lockTenTimes(2)
	testwait.Until(t, "the end of the idle connection", func() bool { return f.Open.Load() == 0 })
	lockTenTimes(3)
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	testwait.Until(t, "the end of the connection", func() bool { return f.Open.Load() == 0 })
}

// After a wait, Lock renews the lease of the new hold before it returns.
// TestCancelledWhileTheLeaseIsRenewed cancels Lock at that moment. The hold must end.
func TestCancelledWhileTheLeaseIsRenewed(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.Table.Hold("l", "other")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	f.SetIntercept(func(q transport.Request, _ io.Writer) bool {
		if q.Verb == transport.VerbRenew {
			cancel()
		}
		return q.Verb == transport.VerbRenew // without an answer
	})
	l := newLocker(t, Options{User: "u", Locks: []string{"l"}, Lease: time.Minute}, f)
	done := make(chan error, 1)
	go func() { done <- l.Lock(ctx) }()
	testwait.Until(t, "a waiter", func() bool { return f.Table.Waiters("l") == 1 })
	f.Table.Free("l")
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
	testwait.Until(t, "the release of the lock", func() bool { return f.Table.Owner("l") == "" })
}
