package run

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
)

// Config says what to run. Equal configurations give the same schedule of faults and the same
// actions of the clients.
type Config struct {
	Workload string        `json:"workload"`
	Nemesis  []string      `json:"nemesis"`
	Nodes    int           `json:"nodes"`
	Clients  int           `json:"clients"`
	Locks    int           `json:"locks"`
	Rate     float64       `json:"rate"`
	Time     time.Duration `json:"time"`
	Seed     uint64        `json:"seed"`
	Rhythm   gen.Rhythm    `json:"rhythm"`             // the pace of the faults; zero means gen.DefaultRhythm. Jobs with --failover get gen.Outages
	Clocks   bool          `json:"clocks,omitempty"`   // the binary's clock can be set
	NoGuard  bool          `json:"no_guard,omitempty"` // the storage of the set workload does not check fences
	Raw      bool          `json:"raw,omitempty"`      // clients speak the line protocol and never retry
	Keys     bool          `json:"keys,omitempty"`     // lockctl init sets the cluster up; see Access
	// Race and Snapshots say how the binary was built: with the race detector, and to take
	// snapshots often.
	Race      bool   `json:"race,omitempty"`
	Snapshots bool   `json:"snapshots,omitempty"`
	Commit    string `json:"commit,omitempty"`
	Binary    string `json:"binary"`
	Pidstatd  string `json:"pidstatd,omitempty"` // path of the program; used only if Far returns true
	Lockctl   string `json:"lockctl,omitempty"`  // path of the program, for a run with keys
	Lockersh  string `json:"lockersh,omitempty"` // path of the program, for a run of real jobs
	Store     string `json:"store"`              // directory of this run
}

// Validate returns what is wrong with the configuration, or nil.
func (c Config) Validate() error {
	w, ok := workload.Named(c.Workload)
	if !ok {
		return fmt.Errorf("no workload %q", c.Workload)
	}
	for _, k := range c.Nemesis {
		if !nemesis.Known(k) {
			return fmt.Errorf("no fault %q", k)
		}
		if nemesis.NeedsClock(k) && w.TrueClocks {
			return fmt.Errorf("workload %s cannot run under fault %s, because it needs servers whose clocks agree", c.Workload, k)
		}
		if w.Faults != nil && !Suits(w, k) {
			return fmt.Errorf("workload %s cannot run under fault %s, only under %v", c.Workload, k, w.Faults)
		}
		if nemesis.NeedsFailover(k) && !Suits(w, k) {
			return fmt.Errorf("fault %s is only for workload failover", k)
		}
		if nemesis.NeedsClock(k) && !c.Clocks {
			return fmt.Errorf("fault %s needs servers with clocks that can be set", k)
		}
	}
	if !c.Snapshots && slices.ContainsFunc(c.Nemesis, nemesis.NeedsSnapshots) {
		return fmt.Errorf("%v needs servers that take snapshots often: add --snapshots", c.Nemesis)
	}
	if !c.Far() && slices.ContainsFunc(c.Nemesis, nemesis.NeedsFar) {
		return fmt.Errorf("%v needs a host without a node, but workload %s has none", c.Nemesis, c.Workload)
	}
	if c.Raw && (c.Workload == "fenced" || c.Workload == "once" || c.Workload == "pools" || c.Workload == "tokens" || w.Jobs) {
		return fmt.Errorf("workload %s cannot run with --retries off, because its clients always retry", c.Workload)
	}
	switch {
	case c.Nodes < 1 || c.Nodes > 9:
		return fmt.Errorf("%d nodes: a cluster has 1 to 9", c.Nodes)
	case c.Nodes < 2 && slices.ContainsFunc(c.Nemesis, needsOthers):
		return fmt.Errorf("%v needs at least 2 nodes", c.Nemesis)
	case c.Nodes < 3 && slices.ContainsFunc(c.Nemesis, nemesis.Removes):
		return fmt.Errorf("%v with %d nodes: no majority would be left", c.Nemesis, c.Nodes)
	case c.Clients < 1 || c.Locks < 1 || c.Rate <= 0:
		return fmt.Errorf("%d clients, %d locks, %v actions a second: all must be above 0", c.Clients, c.Locks, c.Rate)
	case c.Time < time.Second:
		return fmt.Errorf("a run of %v is too short to see anything", c.Time)
	}
	return nil
}

// Far says whether the clients are on their own host, which has no node.
func (c Config) Far() bool {
	w, _ := workload.Named(c.Workload)
	return w.Far
}

// Access says who may use a cluster.
type Access string

// A run has one of these kinds of access. Its report shows the text.
const (
	InitAccess      Access = "the access of lockctl init"
	IPCLockerAccess Access = "the access of lockctl init --ipc-locker"
	OpenAccess      Access = "open access"
)

// Access returns the access of the run's cluster. Clients that speak the line protocol themselves have
// no TLS, like those of IPC::Locker, so their cluster must admit clients without a key.
func (c Config) Access() Access {
	w, _ := workload.Named(c.Workload)
	switch {
	case !c.Keys:
		return OpenAccess
	case w.IPCLocker || c.Raw:
		return IPCLockerAccess
	}
	return InitAccess
}

// UsualFaults returns all faults under which a workload can run, except those that damage files.
func UsualFaults(name string) []string {
	w, _ := workload.Named(name)
	return slices.DeleteFunc(nemesis.Usual(w.Far), func(k string) bool { return !Suits(w, k) })
}

// Suits says whether a workload can run under a fault.
func Suits(w workload.Workload, kind string) bool {
	if w.Faults != nil {
		return slices.Contains(w.Faults, kind)
	}
	lacks := nemesis.NeedsFar(kind) && !w.Far || nemesis.NeedsClock(kind) && w.TrueClocks || nemesis.NeedsFailover(kind) && w.Failover == 0
	return !lacks
}

func needsOthers(kind string) bool {
	return slices.Contains([]string{"partition", "isolate", "ring", "linkcut", "oneway", "transfer"}, kind)
}
