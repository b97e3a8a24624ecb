package polls

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestWhichAddressesMayBePolled resolves a host name to different addresses. The node must not
// send questions to loopback addresses. If it watches the processes of this host, it must not
// send questions to this host's addresses either.
func TestWhichAddressesMayBePolled(t *testing.T) {
	own := []net.Addr{
		&net.IPNet{IP: net.IPv4(127, 0, 0, 1), Mask: net.CIDRMask(8, 32)},
		&net.IPNet{IP: net.IPv4(10, 1, 1, 1), Mask: net.CIDRMask(24, 32)},
		&net.IPNet{IP: net.ParseIP("fd00::1"), Mask: net.CIDRMask(64, 128)},
	}
	addrs := func(list ...string) (found []netip.Addr) {
		for _, a := range list {
			found = append(found, netip.MustParseAddr(a))
		}
		return found
	}
	for _, c := range []struct {
		found   []netip.Addr
		watches bool
		want    []netip.Addr
	}{
		{addrs("10.1.1.2"), true, addrs("10.1.1.2")},
		{addrs("::ffff:10.1.1.2"), true, addrs("10.1.1.2")},
		{addrs("fd00::2", "10.1.1.2", "10.1.1.3"), true, addrs("10.1.1.2", "10.1.1.3")},
		{addrs("fd00::2"), true, addrs("fd00::2")},
		{addrs("127.0.0.1"), false, nil},
		{addrs("127.0.1.1"), false, nil},
		{addrs("::1"), false, nil},
		{addrs("10.1.1.2", "127.0.1.1"), false, nil},
		{addrs("0.0.0.0"), false, nil},
		{addrs("10.1.1.1"), true, nil},
		{addrs("10.1.1.2", "fd00::1"), true, nil},
		{addrs("::ffff:10.1.1.1"), true, nil},
		{addrs("10.1.1.1"), false, addrs("10.1.1.1")},
	} {
		got, err := addressesToAsk(c.found, own, c.watches)
		if !slices.Equal(got, c.want) || (err == nil) != (c.want != nil) {
			t.Errorf("addresses %v, watches %v: got %v, %v; want %v", c.found, c.watches, got, err, c.want)
		}
	}
	// With the real resolver, and the real addresses of this host.
	p, err := NewPidstats(1, true)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if got, err := p.Lookup(t.Context(), "localhost"); !errors.Is(err, errThisHost) {
		t.Errorf("localhost: got %v, %v; want %v", got, err, errThisHost)
	}
	if got, err := p.Lookup(t.Context(), "192.0.2.7"); err != nil || !slices.Equal(got, addrs("192.0.2.7")) {
		t.Errorf("192.0.2.7: got %v, %v; want the same address", got, err)
	}
}

// TestDeathNeedsAMatchingAnswer receives answers that say that a process is dead. An answer
// counts only if the node has asked the sender's address about this process. If the host name
// of the process has several addresses, all of them must have answered that the process is
// dead.
func TestDeathNeedsAMatchingAnswer(t *testing.T) {
	p := New(Config{Liveness: liveness.New(liveness.Config{}), Watched: func(schema.Process) bool { return false }})
	hold := func(q schema.Process, f schema.Fence) { p.fill([]liveness.Hold{{Fence: f, Process: q}}) }
	one, two := schema.Process{Host: "one", PID: 5}, schema.Process{Host: "two", PID: 5, Boot: "b"}
	hold(one, 1)
	hold(two, 2)
	a, b, c := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3")
	p.hosts["one"].addrs = []netip.Addr{a}
	p.hosts["two"].addrs = []netip.Addr{b, c}
	for _, h := range p.hosts {
		h.until = time.Now().Add(time.Hour)
	}
	expect := func(at netip.Addr, pid int32, want ...schema.Process) {
		t.Helper()
		if got := p.answered(at, pid); !slices.Equal(got, want) {
			t.Errorf("answer from %v that %d is dead: got dead processes %v, want %v", at, pid, got, want)
		}
	}
	expect(a, 5) // no question was sent yet
	for range 2 {
		for _, q := range []schema.Process{one, two} {
			if _, ok := p.address(q); !ok {
				t.Fatalf("got no address to ask about %v", q)
			}
		}
	}
	expect(a, 6)
	expect(netip.MustParseAddr("10.0.0.4"), 5)
	expect(b, 5)
	expect(b, 5)
	expect(a, 5, one)
	expect(c, 5, two)

	// A new hold may belong to a new process with the same pid. So an answer ends only the
	// holds that the node had known for more than pollFresh when the answer came. If the process
	// has no boot id, the answer also ends the holds that the node knew before its first question.
	ends := func(q schema.Process, want ...schema.Fence) {
		t.Helper()
		if gone, _ := p.deathOf(q); !slices.Equal(gone.Fences, want) {
			t.Errorf("the death of %v ends fences %v, want %v", q, gone.Fences, want)
		}
	}
	hold(one, 4)
	expect(a, 5, one)
	ends(one, 1)
	ends(two)
	p.all[one].fences[4] = time.Now().Add(-2 * pollFresh)
	p.all[two].fences[2] = time.Now().Add(-2 * pollFresh)
	ends(one, 1, 4)
	ends(two, 2)
	p.all[two].dead[b] = time.Now().Add(-3 * pollFresh) // this answer came before the hold was known, so it cannot end the hold
	expect(c, 5, two)
	ends(two)
	p.Note([]schema.Event{{Kind: schema.EventReleased, Fence: 4}})
	p.all[one].asked = time.Now().Add(-2 * pollFresh)
	expect(a, 5) // the answer comes too late

	// Another hold has the same host name with a second boot id, so the name may stand for two
	// hosts. Then it is not clear which of them a pid belongs to.
	hold(schema.Process{Host: "two", PID: 6, Boot: "c"}, 3)
	if _, ok := p.address(two); ok {
		t.Error("got an address for a name with two boots, want none")
	}
	p.Note([]schema.Event{{Kind: schema.EventReleased, Fence: 3}})
	if _, ok := p.address(two); !ok {
		t.Error("got no address after the second boot has gone")
	}

	for i := range maxRemotes + 10 {
		hold(schema.Process{Host: fmt.Sprint("x", i), PID: 1}, schema.Fence(100+i))
	}
	if len(p.hosts) > maxRemotes {
		t.Errorf("got %d hosts, want at most %d", len(p.hosts), maxRemotes)
	}
}

// failingLookup is a Remote whose lookups fail with err.
type failingLookup struct {
	Remote
	err error
}

func (r failingLookup) Lookup(context.Context, string) ([]netip.Addr, error) { return nil, r.err }

// TestFormerAddressCannotEndAHold looks a host up again, and the lookup fails. The host's former
// address counts only if the lookup has said nothing about the name.
func TestFormerAddressCannotEndAHold(t *testing.T) {
	q, former := schema.Process{Host: "one", PID: 5}, netip.MustParseAddr("10.0.0.1")
	for err, counts := range map[error]bool{
		errThisHost: false,
		&net.DNSError{Err: "no such host", IsNotFound: true}: false,
		&net.DNSError{Err: "timeout", IsTimeout: true}:       true,
	} {
		p := New(Config{Log: hclog.NewNullLogger(), Liveness: liveness.New(liveness.Config{}), Watched: func(schema.Process) bool { return false }})
		p.remote = failingLookup{err: err}
		p.fill([]liveness.Hold{{Fence: 1, Process: q}})
		p.hosts[q.Host].addrs = []netip.Addr{former}
		synctest.Test(t, func(t *testing.T) {
			p.address(q) // a question is under way during the lookup
			p.startLookups(t.Context(), func(f func()) { go f() })
			synctest.Wait()
			_, asks := p.address(q)
			if believes := len(p.answered(former, q.PID)) > 0; asks != counts || believes != counts {
				t.Errorf("%v: the former address is asked: %v, and believed: %v; want %v", err, asks, believes, counts)
			}
		})
	}
}
