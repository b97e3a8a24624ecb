package gossip

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// unconnected returns a Gossip without a memberlist. The test tells it about members.
func unconnected(c Config) *Gossip {
	return &Gossip{
		Config: c, log: hclog.NewNullLogger(),
		members: map[string]Member{}, lost: map[string]bool{},
		lastGossip: map[string]string{}, lastAddr: map[string]string{}, lastName: map[string]string{},
	}
}

// newServer returns the configuration of a server that has no cluster yet.
func newServer(t *testing.T) Config {
	return Config{
		Log: hclog.NewNullLogger(), Context: t.Context(), ID: "a", Bind: "127.0.0.1:0",
		Cluster:   func() string { return "" },
		Self:      func() Member { return Member{ID: "a", Name: "n1"} },
		ServerIDs: func() []string { return nil },
		Deaths:    func() []schema.ProcessGone { return nil },
	}
}

func TestNodeJoinsOnlyWhileServersAreMissing(t *testing.T) {
	join := []string{"join1", "join2"}
	for _, c := range []struct {
		name       string
		agent      bool
		cluster    string
		live, lost []string // other servers
		want       []string
		all        bool
	}{
		{name: "isolated agent", agent: true, cluster: "c", lost: []string{"b"}, want: join, all: true},
		{name: "agent that knows a server", agent: true, cluster: "c", live: []string{"b"}, lost: []string{"c"}},
		{name: "isolated server", cluster: "c", want: join, all: true},
		{name: "server without a cluster", live: []string{"b"}, want: join, all: true},
		{name: "server that knows all servers", cluster: "c", live: []string{"b", "c"}},
		{name: "server that has lost a server", cluster: "c", live: []string{"b"}, lost: []string{"c"}, want: []string{"gossip of c"}},
		{name: "server that never met a server", cluster: "c", live: []string{"b"}, want: join},
	} {
		g := unconnected(Config{
			ID: "a", Agent: c.agent, Join: join,
			Cluster:   func() string { return c.cluster },
			ServerIDs: func() []string { return []string{"a", "b", "c"} },
		})
		for _, id := range slices.Concat(c.live, c.lost) {
			g.admit(Member{ID: id, Addr: "peer port of " + id, gossipAddr: "gossip of " + id})
		}
		for _, id := range c.lost {
			delete(g.members, id)
		}
		if got, all := g.toJoin(); !slices.Equal(got, c.want) || all != c.all {
			t.Errorf("%s: got %q, %v; want %q, %v", c.name, got, all, c.want, c.all)
		}
	}
}

func TestServerWithUnknownAddressDoesNotHideOtherLostServers(t *testing.T) {
	for _, c := range []struct{ join, want []string }{
		{nil, []string{"gossip of c", "gossip of d"}},
		{[]string{"join1"}, []string{"gossip of c", "gossip of d", "join1"}},
		{[]string{"gossip of c", "join1"}, []string{"gossip of c", "gossip of d", "join1"}},
	} {
		g := unconnected(Config{
			ID: "a", Join: c.join,
			Cluster:   func() string { return "c" },
			ServerIDs: func() []string { return []string{"a", "b", "c", "never met", "d", "never met either"} },
		})
		for _, id := range []string{"b", "c", "d"} {
			g.admit(Member{ID: id, Addr: "peer port of " + id, gossipAddr: "gossip of " + id})
		}
		delete(g.members, "c")
		delete(g.members, "d")
		if got, _ := g.toJoin(); !slices.Equal(slices.Sorted(slices.Values(got)), c.want) {
			t.Errorf("with --join %q: got %q, want %q", c.join, got, c.want)
		}
	}
}

// One of the lost servers answers again. With one address in each round, the search would take hours.
func TestDeadAddressesDoNotDelayTheSearchForLostServers(t *testing.T) {
	c := newServer(t)
	c.ID, c.Self = "back", func() Member { return Member{ID: "back", Addr: "peer port"} }
	back, err := Open(c)
	nodetest.Must(t, err)
	defer back.Close()
	lost := map[string]string{"back": back.list.Load().LocalNode().Address()}
	for i := range 300 {
		lost[fmt.Sprint("dead", i)] = "127.0.0.1:x" // fails at once
	}

	ctx, cancel := context.WithCancel(t.Context())
	c = newServer(t)
	c.Context, c.Cluster = ctx, func() string { return "c" }
	c.ServerIDs = func() []string { return slices.Collect(maps.Keys(lost)) }
	g, err := Open(c)
	nodetest.Must(t, err)
	defer g.Close()
	g.admit(Member{ID: "b", Addr: "peer port"}) // so that the node is not alone
	maps.Copy(g.lastGossip, lost)
	var search sync.WaitGroup
	search.Go(g.keepJoined)
	defer search.Wait()
	defer cancel()
	nodetest.Must(t, nodetest.WaitUntil("the lost server is found", func() bool {
		return slices.ContainsFunc(g.Servers(), func(m Member) bool { return m.ID == "back" })
	}))
}

func TestUnresolvedJoinNameIsRetriedAndLoggedOnce(t *testing.T) {
	out, err := os.Create(filepath.Join(t.TempDir(), "log"))
	nodetest.Must(t, err)
	defer out.Close()
	c := newServer(t)
	c.Log = hclog.New(&hclog.LoggerOptions{Output: out})
	c.Join = []string{strings.Repeat("n", 300) + ":1754"} // too long for DNS, so no query is sent
	g, err := Open(c)
	nodetest.Must(t, err)
	defer g.Close()
	// The resolver makes global channels at its first use. They must be made outside the synctest
	// bubble.
	if _, err := g.list.Load().Join(c.Join); err == nil {
		t.Fatal("the name resolves")
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		attempts := make(chan struct{}, 10_000)
		g.Context, g.joinNow, g.joinFailed = ctx, nil, attempts
		go g.keepJoined()
		time.Sleep(2 * joinEvery)
		if len(attempts) < 2 {
			t.Errorf("got %d attempts at the start, want a quick retry", len(attempts))
		}
		time.Sleep(time.Minute)
		before := len(attempts)
		time.Sleep(30 * aloneEvery)
		if n := len(attempts) - before; n < 19 || n > 61 {
			t.Errorf("got %d attempts in %v, want about 30", n, 30*aloneEvery)
		}
	})
	log, err := os.ReadFile(out.Name())
	nodetest.Must(t, err)
	if s := string(log); strings.Count(s, "\n") != 2 || !strings.Contains(s, "memberlist: failed to resolve") || !strings.Contains(s, "no other node answers") {
		t.Errorf("logged %.3000s\nwant one line about the name, and one that no node answers", s)
	}
}

// The test runs in a network namespace of its own, because gossip listens on all addresses.
func TestIPv6NodeListensOnIPv6(t *testing.T) {
	runtime.LockOSThread() // the thread ends with the test, and its namespace too
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skipf("cannot make a network namespace: %v; run this test as root", err)
	}
	testenv.StartLoopback(t)
	ln, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		t.Skipf("this host has no IPv6: %v", err)
	}
	ln.Close()
	for advertise, want := range map[string]string{"::1": "::", "[::1]:1753": "::", "127.0.0.1": "0.0.0.0"} {
		c := newServer(t)
		c.Bind, c.Advertise = ":0", advertise
		g, err := Open(c)
		nodetest.Must(t, err)
		if g.conf.BindAddr != want {
			t.Errorf("advertising %s: gossip listens on %s, want %s", advertise, g.conf.BindAddr, want)
		}
		g.Close()
	}
}
