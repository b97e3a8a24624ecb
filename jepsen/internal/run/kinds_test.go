//go:build jepsen

package run_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/disk"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// testbed is the cluster on which a fault is tried.
type testbed struct {
	c *db.Cluster
}

// faultTest is the test of one fault.
type faultTest func(t *testing.T, g *testbed)

// onHosts has the tests of faults that affect hosts, disks and processes. They run on hosts
// with processes that only sleep.
var onHosts = map[string]faultTest{
	"partition": cutsLinks("partition", 1, apart),
	"isolate":   cutsLinks("isolate", 4, apart),
	"ring":      cutsLinks("ring", 1, neighbours),
	"linkcut":   cutsLinks("linkcut", 1, oneLink),
	"oneway":    cutsLinks("oneway", 4, oneWay),
	"clientcut": cutsLinks("clientcut", 2, noClients),
	"flap":      cutsLinks("flap", 1, noLink),
	"reset":     resetsConnections,
	"loss":      losesPackets,
	"slow":      sendsSlowly,
	"delay":     delaysPackets("delay"),
	"reorder":   delaysPackets("reorder"),
	"kill":      endsProcesses("kill", "signal: killed"),
	"killall":   endsProcesses("killall", "signal: killed"),
	"restart":   endsProcesses("restart", "signal: terminated"),
	"pause":     stopsProcesses("pause"),
	"pauselead": stopsProcesses("pauselead"),
	"pauseall":  stopsProcesses("pauseall"),
	"power":     losesUnsyncedData("power"),
	"powerall":  losesUnsyncedData("powerall"),
	"stall":     freezesDisks("stall", 1),
	"stallall":  freezesDisks("stallall", 5),
	"slowdisk":  slowsDisks,
	"full":      fillsDisks,
	"ioerror":   breaksDisks,
}

// onServers has the tests of faults that only show on real servers.
var onServers = map[string]faultTest{
	"transfer":  transfersLeadership,
	"member":    replacesMember,
	"replace":   replacesServers("replace", 3),
	"autoscale": replacesServers("autoscale", 1),
	"rolling":   restartsAll,
	"mute":      mutesPidstatd,
	"clockjump": setsClocks("clockjump"),
	"clockrate": setsClocks("clockrate"),
	"slowlead":  setsClocks("slowlead"),
	"strobe":    strobesClock,
	"bitflip":   damagesFiles("bitflip"),
	"truncate":  damagesFiles("truncate"),
	"snapflip":  damagesFiles("snapflip"),
	"snapcut":   damagesFiles("snapcut"),

	"hostcut":    silencesHosts("hostcut"),
	"hostcutall": silencesHosts("hostcutall"),
	"hostpower":  silencesHosts("hostpower"),
}

// TestEveryFaultHasATest: for every fault, a test checks that the fault takes effect.
func TestEveryFaultHasATest(t *testing.T) {
	tried := slices.Sorted(maps.Keys(onHosts))
	tried = append(tried, slices.Collect(maps.Keys(onServers))...)
	slices.Sort(tried)
	if kinds := nemesis.Kinds(); !slices.Equal(tried, kinds) {
		t.Errorf("the faults are\n%v, and there are tests for\n%v", kinds, tried)
	}
}

func TestHostFaultsTakeEffect(t *testing.T) {
	needSandbox(t)
	g := bareHosts(t, 5)
	for _, kind := range slices.Sorted(maps.Keys(onHosts)) {
		t.Run(kind, func(t *testing.T) { onHosts[kind](t, g) })
	}
	// The replacement of a server delays later faults, so the end of the run may leave them no time.
	t.Run("healed at once", func(t *testing.T) {
		for _, kind := range slices.Repeat([]string{"delay", "reorder"}, 3) {
			err := nemesis.Run(t.Context(), &nemesis.Env{Cluster: g.c, Rec: history.NewRecorder()}, []gen.Fault{{Kind: kind, Seed: 2}})
			if err != nil {
				t.Error(err)
			}
		}
	})
}

// bareHosts returns n hosts with disks and with processes that sleep.
func bareHosts(t *testing.T, n int) *testbed {
	t.Helper()
	w, err := netns.New(n)
	if err != nil {
		t.Fatal(err)
	}
	c := &db.Cluster{}
	for i, h := range w.Hosts() {
		name := fmt.Sprint("n", i+1)
		d, err := disk.New(dir, name+"-bare")
		if err != nil {
			t.Fatal(err)
		}
		node := &db.Node{
			Proc: &proc.Proc{Name: name, Path: "/bin/sleep", Args: []string{"1000000"}, Log: filepath.Join(dir, name+".log")},
			Host: h, Disk: d,
		}
		c.Nodes = append(c.Nodes, node)
		if err := node.Start(); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			n.Kill()
			if err := n.Disk.Close(); err != nil {
				t.Error(err)
			}
		}
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	return &testbed{c: c}
}

// inject injects a fault, calls look while the fault lasts, and returns when the fault is
// healed. The callback look gets the fault's own description of its effect.
func (g *testbed) inject(t *testing.T, kind string, seed uint64, look func(did string)) {
	t.Helper()
	ctx, heal := context.WithTimeout(t.Context(), 4*patience)
	defer heal()
	e := &nemesis.Env{Cluster: g.c, Rec: history.NewRecorder(), Clocks: true}
	done := make(chan error, 1)
	go func() { done <- nemesis.Run(ctx, e, []gen.Fault{{Kind: kind, For: time.Hour, Seed: seed}}) }()
	did, ended := "", false
	patiently.Until(t, kind+" to be injected", func() bool {
		select {
		case err := <-done:
			ended = true
			done <- err
		default:
		}
		for _, op := range e.Rec.Ops() {
			if op.F == kind && op.Type == history.Info {
				did = op.Value
			}
		}
		return did != "" || ended
	})
	if did != "" {
		look(did)
	}
	heal()
	if err := <-done; err != nil || did == "" {
		t.Fatalf("%s, seed %d: %q, %v", kind, seed, did, err)
	}
}

var patiently = testwait.Pace{Limit: 4 * patience, Every: 5 * time.Millisecond}

var nodeName = regexp.MustCompile(`\bn[0-9]\b`)

// affected returns the nodes that a fault names in its description, and the others.
func (g *testbed) affected(t *testing.T, did string) (some, others []*db.Node) {
	t.Helper()
	names := nodeName.FindAllString(did, -1)
	if len(names) == 0 {
		t.Fatalf("%q names no node", did)
	}
	for _, n := range g.c.Nodes {
		if slices.Contains(names, n.Name) {
			some = append(some, n)
		} else {
			others = append(others, n)
		}
	}
	return some, others
}

// endsProcesses: the affected processes end as expected, and are started again after the heal.
func endsProcesses(kind, how string) faultTest {
	return func(t *testing.T, g *testbed) {
		g.inject(t, kind, 1, func(did string) {
			some, others := g.affected(t, did)
			if kind == "killall" && len(others) > 0 {
				t.Errorf("%q does not name all nodes", did)
			}
			for _, n := range some {
				if n.Exit() != how {
					t.Errorf("%q: %s ended with %q, want %q", did, n.Name, n.Exit(), how)
				}
			}
			for _, n := range others {
				if !n.Running() {
					t.Errorf("%q: %s does not run, want it unaffected", did, n.Name)
				}
			}
		})
		for _, n := range g.c.Nodes {
			if !n.Running() {
				t.Errorf("%s was not started again", n.Name)
			}
		}
	}
}

func stopsProcesses(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		g.inject(t, kind, 1, func(did string) {
			some, others := g.affected(t, did)
			if kind == "pauseall" && len(others) > 0 || kind == "pauselead" && len(some) != 1 {
				t.Errorf("%q names %d nodes, want all for pauseall and one for pauselead", did, len(some))
			}
			for _, n := range some {
				if !proc.Stopped(n.Pid()) {
					t.Errorf("%q: %s runs, want it stopped", did, n.Name)
				}
			}
		})
		for _, n := range g.c.Nodes {
			patiently.Until(t, n.Name+" to continue", func() bool { return stateOf(n.Pid()) != 'T' })
		}
	}
}

// stateOf returns the state letter from field 3 of /proc/PID/stat; see proc_pid_stat(5).
func stateOf(pid int) byte {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if _, rest, ok := strings.Cut(string(b), ") "); ok {
		return rest[0]
	}
	return 0
}

// put writes a file, and syncs it if sync is set.
func put(path, text string, sync bool) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	if sync {
		err = errors.Join(err, f.Sync())
	}
	return errors.Join(err, f.Close())
}

func contentOf(n *db.Node, name string) string {
	b, _ := os.ReadFile(filepath.Join(n.Disk.Dir, name))
	return string(b)
}

// losesUnsyncedData: after a power loss, the disk has only the data that was synced.
func losesUnsyncedData(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		for _, n := range g.c.Nodes {
			err := errors.Join(put(filepath.Join(n.Disk.Dir, "synced"), "x", true), put(filepath.Join(n.Disk.Dir, "loose"), "x", false))
			if err != nil {
				t.Fatal(err)
			}
		}
		var some, others []*db.Node
		g.inject(t, kind, 1, func(did string) {
			some, others = g.affected(t, did)
			for _, n := range some {
				if n.Running() {
					t.Errorf("%q: %s runs, want it ended by the power loss", did, n.Name)
				}
			}
		})
		if kind == "powerall" && len(others) > 0 {
			t.Error("powerall left some nodes with power")
		}
		for _, n := range g.c.Nodes {
			want := ""
			if slices.Contains(others, n) {
				want = "x"
			}
			if contentOf(n, "synced") != "x" || contentOf(n, "loose") != want || !n.Running() {
				t.Errorf("%s: the synced file has %q, the other one %q, running: %v; want \"x\", %q and true", n.Name, contentOf(n, "synced"), contentOf(n, "loose"), n.Running(), want)
			}
		}
	}
}

func freezesDisks(kind string, disks int) faultTest {
	return func(t *testing.T, g *testbed) {
		g.inject(t, kind, 1, func(did string) {
			some, _ := g.affected(t, did)
			for _, n := range some {
				err := n.Disk.Freeze()
				if !errors.Is(err, unix.EBUSY) || len(some) != disks {
					t.Errorf("%q: freezing the disk again returned %v, want EBUSY on %d disks", did, err, disks)
				}
			}
		})
		for _, n := range g.c.Nodes {
			err := put(filepath.Join(n.Disk.Dir, "f"), "x", true)
			if err != nil {
				t.Error(err)
			}
		}
	}
}

func slowsDisks(t *testing.T, g *testbed) {
	g.inject(t, "slowdisk", 1, func(did string) {
		some, _ := g.affected(t, did)
		_, rest, _ := strings.Cut(did, ": blocked for ")
		pause, err := time.ParseDuration(strings.TrimSuffix(rest, " at a time"))
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range some {
			patiently.Until(t, "a write to wait", func() bool {
				at := time.Now()
				if err := put(filepath.Join(n.Disk.Dir, "f"), "x", true); err != nil {
					t.Fatal(err)
				}
				return time.Since(at) > pause/2
			})
		}
	})
}

func fillsDisks(t *testing.T, g *testbed) {
	left := map[bool]bool{} // the cases seen so far; true: no space left, false: some space left
	for seed := uint64(0); len(left) < 2; seed++ {
		g.inject(t, "full", seed, func(did string) {
			some, _ := g.affected(t, did)
			none := strings.Contains(did, " 0 MiB")
			left[none] = true
			var s unix.Statfs_t
			if err := unix.Statfs(some[0].Disk.Dir, &s); err != nil || int64(s.Bavail)*s.Bsize > 32<<20 {
				t.Errorf("%q: %d bytes are free, %v; want at most 32 MiB", did, int64(s.Bavail)*s.Bsize, err)
			}
			var want error
			if none {
				want = unix.ENOSPC
			}
			err := put(filepath.Join(some[0].Disk.Dir, "f"), strings.Repeat("x", 1<<20), true)
			if !errors.Is(err, want) {
				t.Errorf("%q: a write of 1 MiB returned %v; want ENOSPC if no space is left, or else success", did, err)
			}
		})
	}
	for _, n := range g.c.Nodes {
		if err := put(filepath.Join(n.Disk.Dir, "f"), strings.Repeat("x", 1<<20), true); err != nil {
			t.Error(err)
		}
	}
}

// breaksDisks: a write with fsync returns EIO, and the node's process keeps running. If only
// writes fail, old files can still be read. After the heal, old files are intact.
func breaksDisks(t *testing.T, g *testbed) {
	for _, n := range g.c.Nodes {
		if err := put(filepath.Join(n.Disk.Dir, "old"), "x", true); err != nil {
			t.Fatal(err)
		}
	}
	ways := map[string]bool{}
	for seed := uint64(0); len(ways) < 2; seed++ {
		g.inject(t, "ioerror", seed, func(did string) {
			some, _ := g.affected(t, did)
			_, way, _ := strings.Cut(did, ": ")
			ways[way] = true
			if old := contentOf(some[0], "old"); way == "fsync fails" && old != "x" {
				t.Errorf("%q: the old file has %q, want \"x\"", did, old)
			}
			if !some[0].Running() {
				t.Errorf("%q: the process has ended, want it to run on", did)
			}
			if err := overwrite(some[0]); !errors.Is(err, unix.EIO) {
				t.Errorf("%q: a synced write returned %v, want %v", did, err, unix.EIO)
			}
		})
	}
	for _, n := range g.c.Nodes {
		if old := contentOf(n, "old"); old != "x" {
			t.Errorf("%s: the old file has %q after the heal, want \"x\"", n.Name, old)
		}
		if err := put(filepath.Join(n.Disk.Dir, "f"), strings.Repeat("x", 4<<20), true); err != nil {
			t.Error(err)
		}
	}
}

// overwrite overwrites one byte of a file and syncs it. The file keeps its length, like a
// preallocated database file.
func overwrite(n *db.Node) error {
	f, err := os.OpenFile(filepath.Join(n.Disk.Dir, "old"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte("y"), 0)
	return errors.Join(err, f.Sync(), f.Close())
}
