package nemesis

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Env is the target of the faults.
type Env struct {
	Cluster *db.Cluster
	Rec     *history.Recorder
	// A fault calls the function Freezing before it freezes the file system of a directory, and
	// again after the thaw. The function tells the parent process, which thaws the file system if
	// this process dies. It may be nil.
	Freezing func(dir string, frozen bool)
	// Clocks says that the nodes were built with adjustable clocks.
	Clocks bool
}

// fault injects one kind of fault. It returns a description of what it did, and a function that
// heals it. heal may be nil.
type fault func(ctx context.Context, e *Env, rng *rand.Rand) (did string, heal func() error, err error)

var kinds = map[string]fault{
	"partition": partition,
	"isolate":   isolate,
	"ring":      ring,
	"linkcut":   linkCut,
	"oneway":    oneway,
	"clientcut": clientCut,
	"reset":     reset,
	"flap":      flap,
	"loss":      loss,
	"slow":      slow,
	"delay":     delay,
	"reorder":   reorder,
	"kill":      kill,
	"killall":   killAll,
	"mute":      mute,
	"pause":     pause,
	"pauselead": pauseLeader,
	"pauseall":  pauseAll,
	"restart":   restart,
	"rolling":   rolling,
	"power":     power,
	"powerall":  powerAll,
	"stall":     stall,
	"stallall":  stallAll,
	"slowdisk":  slowDisk,
	"full":      full,
	"ioerror":   ioError,
	"transfer":  transfer,
	"member":    member,
	"replace":   replace,
	"autoscale": autoscale,
	"bitflip":   bitflip,
	"truncate":  truncate,
	"snapflip":  snapFlip,
	"snapcut":   snapCut,
	"clockjump": clockJump,
	"clockrate": clockRate,
	"slowlead":  slowLeader,
	"strobe":    strobe,

	"hostcut":    hostCut,
	"hostcutall": hostCutAll,
	"hostpower":  hostPower,
}

// Kinds returns the names of all faults.
func Kinds() []string { return slices.Sorted(maps.Keys(kinds)) }

// NeedsClock says whether a fault needs nodes with adjustable clocks.
func NeedsClock(kind string) bool {
	return slices.Contains([]string{"clockjump", "clockrate", "slowlead", "strobe"}, kind)
}

// NeedsSnapshots says whether a fault needs nodes that take snapshots often.
func NeedsSnapshots(kind string) bool { return kind == "snapflip" || kind == "snapcut" }

// damages says whether a fault changes files of a node while the node is down.
func damages(kind string) bool {
	return kind == "bitflip" || kind == "truncate" || NeedsSnapshots(kind)
}

// NeedsFar says whether a fault needs a host without a node.
func NeedsFar(kind string) bool { return kind == "mute" }

// NeedsFailover says whether a fault hits hosts whose jobs have --failover.
func NeedsFailover(kind string) bool { return strings.HasPrefix(kind, "host") }

// Removes says whether a fault removes servers from the cluster.
func Removes(kind string) bool { return kind == "member" || kind == "replace" || kind == "autoscale" }

// Hastens says whether a fault changes the rate of clocks, by a factor of at most Fastest.
func Hastens(kind string) bool { return kind == "clockrate" || kind == "slowlead" }

// Usual returns all faults except those that damage files. Unless far is set, it also leaves out
// the faults that need a host without a node.
func Usual(far bool) []string {
	return slices.DeleteFunc(Kinds(), func(k string) bool {
		return damages(k) || NeedsFar(k) && !far
	})
}

// Known says whether there is a fault of that name.
func Known(kind string) bool { return kinds[kind] != nil }

// injectTime limits how long the injection of a fault may take.
const injectTime = 60 * time.Second

// Run injects the faults of a schedule, each at its time, until ctx ends. All faults are healed
// when it returns. An error means that a fault could not be injected or healed, so it is a
// problem of the harness.
func Run(ctx context.Context, e *Env, faults []gen.Fault) error {
	began := time.Now()
	for _, f := range faults {
		if ctxtime.Sleep(ctx, time.Until(began.Add(f.At))) != nil {
			return nil
		}
		if err := Supervise(e.Cluster); err != nil {
			return err
		}
		if f.Kind == "stallall" && f.For < longStall {
			began, f.For = began.Add(longStall-f.For), longStall // the later faults keep their pauses
		}
		if err := e.inject(ctx, f); err != nil {
			return fmt.Errorf("fault %s at %v: %w", f.Kind, f.At, err)
		}
	}
	return nil
}

// Supervise starts the nodes that have ended, as deploy/lockerd.service does. A node may end long after
// a fault: for example, a node with a full disk exits only after a while.
func Supervise(c *db.Cluster) error {
	return startAll(slices.DeleteFunc(slices.Clone(c.Nodes), staysDown))()
}

// staysDown says whether a node has ended with a status after which the unit does not restart it.
func staysDown(n *db.Node) bool {
	return slices.Contains([]string{"exit status 0", "exit status 64", "exit status 74", "exit status 78"}, n.Exit())
}

func (e *Env) inject(ctx context.Context, f gen.Fault) error {
	rng := rand.New(rand.NewPCG(f.Seed, 1))
	e.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Invoke, F: f.Kind})
	act, cancel := context.WithTimeout(context.WithoutCancel(ctx), injectTime)
	defer cancel()
	did, heal, err := kinds[f.Kind](act, e, rng)
	if err != nil {
		if heal != nil {
			err = errors.Join(err, heal())
		}
		return err
	}
	e.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: f.Kind, Value: did})
	_ = ctxtime.Sleep(ctx, f.For)
	if heal != nil {
		err = heal()
	}
	e.Rec.Add(history.Op{Process: history.Nemesis, Type: history.OK, F: f.Kind, Value: "healed"})
	return err
}

// leader returns the leader, or a random node if there is none.
func (e *Env) leader(ctx context.Context, rng *rand.Rand) *db.Node {
	if n, _ := e.Cluster.Leader(ctx); n != nil {
		return n
	}
	return e.anyNode(rng)
}

func (e *Env) anyNode(rng *rand.Rand) *db.Node {
	return e.Cluster.Nodes[rng.IntN(len(e.Cluster.Nodes))]
}

// pickNode returns the leader in half of the cases, else a random node.
func (e *Env) pickNode(ctx context.Context, rng *rand.Rand) *db.Node {
	if rng.IntN(2) == 0 {
		return e.anyNode(rng)
	}
	return e.leader(ctx, rng)
}

// pickNodes returns a random node, the leader, a minority, or a majority.
func (e *Env) pickNodes(ctx context.Context, rng *rand.Rand) []*db.Node {
	n := len(e.Cluster.Nodes)
	shuffled := e.shuffled(rng)
	switch rng.IntN(4) {
	case 0:
		return []*db.Node{e.anyNode(rng)}
	case 1:
		return []*db.Node{e.leader(ctx, rng)}
	case 2:
		return shuffled[:max(1, (n-1)/2)]
	}
	return shuffled[:n/2+1]
}

func (e *Env) allBut(one *db.Node) []*db.Node {
	return slices.DeleteFunc(slices.Clone(e.Cluster.Nodes), func(n *db.Node) bool { return n == one })
}

func (e *Env) shuffled(rng *rand.Rand) []*db.Node {
	all := slices.Clone(e.Cluster.Nodes)
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// each calls the function do for all nodes at the same time.
func each(nodes []*db.Node, do func(*db.Node) error) error {
	var all sync.WaitGroup
	errs := make([]error, len(nodes))
	for i, n := range nodes {
		all.Go(func() { errs[i] = do(n) })
	}
	all.Wait()
	return errors.Join(errs...)
}

func namesOf(nodes []*db.Node) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return strings.Join(names, " ")
}
