package freezer

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A stopped requester keeps its socket open, so only the lease can end its freeze.
func TestLeaseEndsForAStoppedRequester(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	r := startRole(t, fmt.Sprintf("requester %d -1ns false 2s", v.pid()))
	if line := r.line(t); !strings.HasPrefix(line, "frozen ") {
		t.Fatalf("the requester printed %q, want frozen", line)
	}
	if n := countStopped(t); n != 4 {
		t.Errorf("%d processes are stopped, want 4", n)
	}
	if err := syscall.Kill(r.pid(), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the thaw", func() bool { return countStopped(t) == 1 && stateOf(r.pid()) == "T" })
	if err := syscall.Kill(r.pid(), syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if line := r.line(t); line != "over: thawed because the requester has sent no renewal for 2s" {
		t.Errorf("the requester printed %q, want the end of the lease", line)
	}
	awaitThaw(t)
	awaitNoLeftovers(t)
}

// A freeze lasts as long as it is renewed. It ends when the last renewal is older than the
// lease.
func TestExecutorRenews(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	x, _ := newExecutor(t, nil)
	const lease = 500 * time.Millisecond
	// If the machine itself hangs for longer than the lease, the guard rightly thaws early. So
	// try again.
	for try := 1; ; try++ {
		p, err := x.Prepare(t.Context(), 7, ActionFSFreeze, []byte(fsSpec(point)), -1, lease)
		if err != nil {
			t.Fatal(err)
		}
		p.Renew()
		if _, err := p.Freeze(t.Context()); err != nil {
			t.Fatal(err)
		}
		if s, err := p.guard.State(); err == nil && (s.Lease != lease || s.Left >= 0) {
			t.Errorf("the state is %+v, want the lease %v and no deadline", s, lease)
		}
		early := false
		for until := time.Now().Add(2 * lease); !early && time.Now().Before(until); {
			p.Renew()
			select {
			case <-p.Done():
				early = true
			case <-time.After(lease / 20):
			}
		}
		<-p.Done()
		if p.Cause() != CauseQuorum || !errors.Is(p.Err(), ErrLease) || frozenFS(t, point) {
			t.Fatalf("got %q, %v; want %q, %v and a thawed file system", p.Cause(), p.Err(), CauseQuorum, ErrLease)
		}
		p.Renew() // too late: it has no effect
		if err := p.Thaw(); err != nil {
			t.Error(err)
		}
		if !early {
			break
		}
		if try == 5 {
			t.Fatal("thawed early in 5 tries, though the lease was renewed")
		}
	}
	awaitNoLeftovers(t)
}

func TestSilentRequesterLosesItsLease(t *testing.T) {
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(timer)
	requester, other := &packets{}, &packets{}
	alarm := event{msg: message{Op: opDeadline}}
	const lease = time.Minute
	for _, c := range []struct {
		name          string
		silent, until time.Duration // silent: time since the last renewal; until: time to the deadline, 0 for none
		before        []event
		want          error
		armed         time.Duration // the longest time that the timer may have left
	}{
		{name: "silent", silent: lease, want: ErrLease},
		{name: "silent for half the lease", silent: lease / 2, armed: lease / 2},
		{name: "deadline passed", silent: lease / 2, until: -1, want: ErrDeadline},
		{name: "deadline passed, and silent", silent: 2 * lease, until: -1, want: ErrDeadline},
		{name: "the deadline comes first", until: time.Second, armed: time.Second},
		{name: "renewed", silent: 2 * lease, before: []event{{from: requester, msg: message{Op: opRenew}}}, armed: lease},
		{name: "renewed by another process", silent: 2 * lease, before: []event{{from: other, msg: message{Op: opRenew}}}, want: ErrLease},
	} {
		now := boottime()
		g := &guard{timer: timer, requester: requester, order: &Order{Lease: lease}, heard: now - c.silent}
		if c.until != 0 {
			g.until = now + c.until
		}
		for _, e := range c.before {
			if over, _ := g.handle(&e); over {
				t.Errorf("%s: the freeze ended at a renewal", c.name)
			}
		}
		over, why := g.handle(&alarm)
		if over != (c.want != nil) || !errors.Is(why, c.want) {
			t.Errorf("%s: the freeze ended: %v, %v; want %v", c.name, over, why, c.want)
		}
		var at unix.ItimerSpec
		if err := unix.TimerfdGettime(timer, &at); err != nil {
			t.Fatal(err)
		}
		if left := time.Duration(at.Value.Nano()); !over && (left <= 0 || left > c.armed) {
			t.Errorf("%s: the timer has %v to go, want at most %v", c.name, left, c.armed)
		}
	}
	for _, o := range []Order{{Lease: -1}, {Lease: maxLease + 1}, {Lease: lease, Detach: true}} {
		o.Targets = []Target{Machine()}
		if err := o.Validate(); !errors.Is(err, ErrOrder) {
			t.Errorf("%+v: got %v, want %v", o, err, ErrOrder)
		}
	}
}
