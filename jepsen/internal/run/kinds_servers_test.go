//go:build jepsen

package run_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
	"github.com/lockerd/lockerd/jepsen/overlay"
)

func TestServerFaultsTakeEffect(t *testing.T) {
	needSandbox(t)
	bin := t.TempDir()
	lockerd, pidstatd := filepath.Join(bin, "lockerd"), filepath.Join(bin, "pidstatd")
	goBuild(t, lockerd, slices.Concat(overlay.Snapshots, overlay.Clock, quickVotes))
	goBuild(t, pidstatd, nil)
	logs := t.TempDir()
	c, err := db.New(db.Options{Binary: lockerd, Pidstatd: pidstatd, JobHosts: true, Replace: true, Nodes: 3, Disks: dir, Logs: logs})
	if err != nil {
		t.Fatal(err)
	}
	g := &testbed{c: c}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	g.recover(t)
	// The clients' requests fill the logs and the snapshots.
	busy, stop := context.WithCancel(t.Context())
	mutex, _ := workload.Named("mutex")
	e := &workload.Env{Rec: history.NewRecorder(), Seed: 1, Clients: 4, Locks: 5, Rate: 100}
	for _, n := range c.Nodes {
		e.Hosts = append(e.Hosts, n.Client())
	}
	if e.HostName, err = os.Hostname(); err != nil {
		t.Fatal(err)
	}
	worked := make(chan error, 1)
	go func() { worked <- mutex.Run(busy, e) }()
	defer func() {
		stop()
		if err := <-worked; err != nil {
			t.Error(err)
		}
	}()
	for _, kind := range slices.Sorted(maps.Keys(onServers)) {
		t.Run(kind, func(t *testing.T) { onServers[kind](t, g) })
		if t.Failed() {
			for _, n := range c.Nodes {
				b, _ := os.ReadFile(n.Log)
				t.Logf("the end of the log of %s:\n%s", n.Name, b[max(0, len(b)-2000):])
			}
			return // the cluster is in an unknown state, so later tests would mean nothing
		}
	}
}

func goBuild(t *testing.T, path string, patches []overlay.Patch) {
	t.Helper()
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	cmd, err := overlay.Command(t.Context(), root, filepath.Join(t.TempDir(), "o"), patches)
	if err != nil {
		t.Fatal(err)
	}
	cmd.Args = append(cmd.Args, "-o", path, "./cmd/"+filepath.Base(path))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v: %s", path, err, out)
	}
}

// recover starts ended servers again, and waits until all servers serve.
func (g *testbed) recover(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	defer cancel()
	if err := errors.Join(nemesis.Supervise(g.c), g.c.AwaitReady(ctx), g.c.AwaitServers(ctx)); err != nil {
		t.Fatal(err)
	}
}

// transfersLeadership: another server leads, in a later term.
func transfersLeadership(t *testing.T, g *testbed) {
	_, term := g.c.Leader(t.Context())
	g.inject(t, "transfer", 1, func(did string) {
		was, is, _ := strings.Cut(did, " to ")
		now := uint64(0)
		patiently.Until(t, "a leader", func() bool { _, now = g.c.Leader(t.Context()); return now > 0 })
		if was == is || is == "" || now <= term {
			t.Errorf("%q, term %d before and %d after; want another leader in a later term", did, term, now)
		}
	})
	g.recover(t)
}

// replacesServers: n servers are replaced by new ones.
func replacesServers(kind string, n int) faultTest {
	return func(t *testing.T, g *testbed) {
		before := g.voters(t)
		g.inject(t, kind, 1, func(string) {})
		after := g.voters(t)
		gone := 0
		for id := range before {
			if !after[id] {
				gone++
			}
		}
		if len(after) != 3 || gone != n {
			t.Errorf("the servers were %v, and are %v; want 3 servers, %d of them new", before, after, n)
		}
	}
}

// replacesMember: one server is replaced by a new one. This also works after all servers were
// killed, and all but that one were started again: the others still know its name.
func replacesMember(t *testing.T, g *testbed) {
	replacesServers("member", 1)(t, g)
	last := g.c.Nodes[2]
	before := g.voters(t)
	for _, n := range g.c.Nodes {
		n.Kill()
	}
	for _, n := range g.c.Nodes[:2] {
		if err := n.Start(); err != nil {
			t.Fatal(err)
		}
	}
	patiently.Until(t, "two of three to have a leader", func() bool {
		voters, err := g.c.Voters(t.Context())
		return err == nil && slices.ContainsFunc(voters, func(s db.Server) bool { return s.Addr == last.Peer() && s.Name == last.Name })
	})
	was := ""
	voters, err := g.c.Voters(t.Context())
	for _, s := range voters {
		if s.Addr == last.Peer() {
			was = s.ID
		}
	}
	if err != nil || !before[was] {
		t.Fatalf("%s is not among the servers %v: %v", last.Name, voters, err)
	}
	g.inject(t, "member", seedThatKills(2), func(string) {})
	if after := g.voters(t); len(after) != 3 || after[was] {
		t.Errorf("the servers were %v, and are %v; want 3, with a new %s", before, after, last.Name)
	}
}

// seedThatKills returns a seed for which the fault "member" first kills and then removes the node
// with the given index.
func seedThatKills(index int) uint64 {
	for seed := uint64(0); ; seed++ {
		rng := rand.New(rand.NewPCG(seed, 1))
		if rng.IntN(2) == 0 && rng.IntN(3) == index && rng.IntN(3) == 0 {
			return seed
		}
	}
}

// voters returns the ids of the servers that have votes.
func (g *testbed) voters(t *testing.T) map[string]bool {
	t.Helper()
	g.recover(t)
	ids := map[string]bool{}
	patiently.Until(t, "the voters to be known", func() bool {
		servers, err := g.c.Voters(t.Context())
		for _, s := range servers {
			ids[s.ID] = true
		}
		return err == nil
	})
	return ids
}

// restartsAll: every node has a new process, and none was killed.
func restartsAll(t *testing.T, g *testbed) {
	pids, began := map[string]int{}, map[string]time.Duration{}
	for _, n := range g.c.Nodes {
		pids[n.Name], began[n.Name] = n.Pid(), clockOf(t, n).Began
	}
	g.inject(t, "rolling", 1, func(did string) {
		some, _ := g.affected(t, did)
		if len(some) != len(g.c.Nodes) {
			t.Errorf("%q does not name all nodes", did)
		}
		for _, n := range some {
			if n.Pid() == pids[n.Name] || !n.Running() {
				t.Errorf("%q: %s was process %d, is process %d, running: %v; want another process that runs", did, n.Name, pids[n.Name], n.Pid(), n.Running())
			}
			patiently.Until(t, "the clock of "+n.Name+" to show the restart", func() bool { return clockOf(t, n).Began > began[n.Name] })
		}
	})
	g.recover(t)
}

// mutesPidstatd: pidstatd runs on the host without a node, and answers questions about the
// processes there. During the fault it answers late or not at all.
func mutesPidstatd(t *testing.T, g *testbed) {
	const least = 200 * time.Millisecond // the shortest delay of a packet, if answers are only late
	ask := func() bool {
		var c net.Conn
		err := g.c.Nodes[0].Host.Within(func() (err error) {
			c, err = net.Dial("udp", net.JoinHostPort(g.c.Far.Host.IP, db.PidstatPort))
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(least))
		_, err = fmt.Fprintf(c, "PIDR %d %s\n", g.c.Far.Pid(), g.c.Far.Host.IP)
		if err == nil {
			_, err = c.Read(make([]byte, 512))
		}
		return err == nil
	}
	patiently.Until(t, "pidstatd to answer", ask)
	ways := map[string]bool{}
	for seed := uint64(0); len(ways) < 4; seed++ {
		g.inject(t, "mute", seed, func(did string) {
			ways[did] = true
			if ask() {
				t.Errorf("%q: pidstatd has answered in time, want no answer", did)
			}
		})
		patiently.Until(t, "pidstatd to answer", ask)
	}
}

// setsClocks: the servers see their clocks as the fault has set them.
func setsClocks(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		for seed := range uint64(2) { // with only one seed, the rate may be too close to 1 to notice
			g.inject(t, kind, seed, func(did string) {
				for part := range strings.SplitSeq(did, "; ") {
					some, _ := g.affected(t, part)
					_, set, _ := strings.Cut(part, ": rate ")
					is, by, _ := strings.Cut(set, ", offset ")
					var rate float64
					_, err := fmt.Sscan(is, &rate)
					offset, err2 := time.ParseDuration(by)
					if err := errors.Join(err, err2); err != nil {
						t.Fatalf("%q: %v", part, err)
					}
					for _, n := range some {
						awaitClock(t, n, rate, offset)
					}
					if rate == 1 && offset == 0 {
						t.Errorf("%q sets the clock to its normal rate and offset", part)
					}
				}
			})
			for _, n := range g.c.Nodes {
				awaitClock(t, n, 1, 0)
			}
		}
		g.recover(t)
	}
}

// awaitClock waits until a node's clock has that rate and offset.
func awaitClock(t *testing.T, n *db.Node, rate float64, offset time.Duration) {
	t.Helper()
	last := clockOf(t, n)
	patiently.Until(t, fmt.Sprintf("the clock of %s to have rate %v, offset %v", n.Name, rate, offset), func() bool {
		now := clockOf(t, n)
		if now == last {
			return false
		}
		r := now.Rate(last)
		last = now
		// The node reads the kernel's clock, and then its own adjusted clock. A delay between
		// the two looks like a slightly wrong rate and offset.
		return math.Abs(r-rate) < 0.1*rate && (now.Offset()-offset).Abs() < time.Second/2
	})
}

func clockOf(t *testing.T, n *db.Node) (c db.Clock) {
	t.Helper()
	patiently.Until(t, "the clock of "+n.Name, func() (ok bool) {
		var err error
		c, err = n.Clock()
		return err == nil
	})
	return c
}

// strobesClock: the clock jumps to the offset and back, several times.
func strobesClock(t *testing.T, g *testbed) {
	g.inject(t, "strobe", 1, func(did string) {
		some, _ := g.affected(t, did)
		_, by, _ := strings.Cut(did, ", offset ")
		by, _, _ = strings.Cut(by, ",")
		far, err := time.ParseDuration(by)
		if err != nil || far == 0 {
			t.Fatalf("%q: %v", did, err)
		}
		for _, n := range some {
			for range 3 {
				for _, at := range []time.Duration{far, 0} {
					patiently.Until(t, fmt.Sprintf("the clock of %s to be at %v", n.Name, at), func() bool {
						return (clockOf(t, n).Offset() - at).Abs() < far/4
					})
				}
			}
		}
	})
	for _, n := range g.c.Nodes {
		awaitClock(t, n, 1, 0)
	}
}

// damagesFiles: a server refuses to start with a damaged file, and says why.
func damagesFiles(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		const most = 20
		refused := false
		for seed := uint64(0); seed < most && !refused; seed++ {
			g.inject(t, kind, seed, func(did string) {
				t.Log(did)
				some, _ := g.affected(t, did)
				if refused = strings.HasSuffix(did, "refused"); refused {
					// The server gives the reason in its last lines, but other goroutines may
					// have logged after that.
					b, _ := os.ReadFile(some[0].Log)
					all := strings.Split(strings.TrimSpace(string(b)), "\n")
					last := strings.Join(all[max(0, len(all)-5):], "\n")
					if !strings.Contains(last, some[0].Disk.Dir+"/data/") || !strings.Contains(last, " is damaged") {
						t.Errorf("%q: the log of the refusal is %q, want the damaged file's name", did, last)
					}
				}
			})
			g.recover(t)
		}
		if !refused {
			t.Errorf("no server refused a damaged file in %d attempts", most)
		}
	}
}
