package overlay

import (
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/gen"
)

// Mutant describes a program with one deliberate fault, and the settings of a run that exposes the
// fault.
type Mutant struct {
	Name     string
	About    string
	Check    string // name of the check that must fail; other failed checks do not count
	Patches  []Patch
	Lockersh bool // the patches are for lockersh, not for lockerd
	Workload string
	Nemesis  []string
	Nodes    int
	Rate     float64       // actions per second; 0 means the default
	Clients  int           // 0 means the default
	Rhythm   gen.Rhythm    // zero means the default
	Time     time.Duration // shortest length of a run
	NoGuard  bool          // in the workload "set", accept writes with old fences; refusing them would hide the fault
}

// Snapshots makes servers take, restore and send snapshots often: after every 16 KiB of log,
// with few log entries kept. It is not a fault.
var Snapshots = []Patch{
	{"cluster/config.go", "c.SnapshotBytes = 64 << 20", "c.SnapshotBytes = 16 << 10"},
	{"cluster/raftnode.go", "trailingLogs = 4096", "trailingLogs = 32"},
}

// Mutants are the deliberate faults. If the checks miss one of them, do not trust their
// verdicts.
var Mutants = []Mutant{
	{
		Name: "double-grant", About: "one hold in 200 excludes no other request",
		Check: "holds exclude each other",
		Patches: []Patch{{
			"fsm/lock.go", "	case held != mode || mode == schema.Exclusive:\n		return false\n",
			"	case l.holders.head.claim.hold.Fence%200 == 7:\n		return true\n	case held != mode || mode == schema.Exclusive:\n		return false\n",
		}},
		Workload: "mutex", Nodes: 1,
	},
	{
		Name: "no-quorum", About: "the leader commits an entry that no follower has",
		Check: "what was told was done",
		Patches: []Patch{{
			"github.com/hashicorp/raft:commitment.go", "matched[(len(matched)-1)/2]", "matched[len(matched)-1]",
		}},
		Workload: "mutex", Nemesis: []string{"isolate"}, Nodes: 3,
	},
	{
		Name: "stale-read", About: "the leader answers reads without checking that it still leads",
		Check: "linearizable (porcupine)",
		Patches: []Patch{{
			"cluster/internal/reads/index.go", "if err := r.verify(); err != nil {", "if err := error(nil); err != nil {",
		}},
		// The fault shows only if a client asks an old leader for the owner of a lock. The lock
		// must have been held when the old leader was cut off, and the new leader must have granted
		// it to another client since. But clients also try to acquire locks, and the old leader
		// never answers an acquire. A client that sends one is stuck, and sends no more reads. The
		// run therefore has many clients, and each sends requests rarely.
		Workload: "status", Nemesis: []string{"slowlead"}, Nodes: 3, Rate: 60, Clients: 60,
		Rhythm: gen.Rhythm{
			Shortest: 3 * time.Second, Longest: 4500 * time.Millisecond,
			ShortestPause: time.Second, LongestPause: 2 * time.Second,
		},
	},
	{
		Name: "follower-read", About: "a follower answers reads from its own table, however old",
		Check: "linearizable (porcupine)",
		Patches: []Patch{{
			"cluster/internal/reads/reads.go", "	if _, err := rd.owner.CatchUp(ctx); err != nil {\n		return err\n	}\n	rd.replica.View(f)",
			"	rd.replica.View(f)",
		}},
		Workload: "status", Nemesis: []string{"partition"}, Nodes: 3,
	},
	{
		Name: "no-fsync", About: "the log is written, but never synced to disk",
		Check: "fences are unique",
		Patches: []Patch{{
			"cluster/internal/raftstore/segments.go", "	return f, err\n}\n",
			`	return &unsynced{f, 10}, err
}

func (w watchedFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := w.VFS.OpenWriter(dir, name)
	return &unsynced{f, 10}, err
}

// The first appends are synced. Otherwise the servers would forget that they form a cluster.
type unsynced struct {
	types.WritableFile
	left int
}

func (u *unsynced) Sync() error {
	if u.left--; u.left < 0 {
		return nil
	}
	return u.WritableFile.Sync()
}
`,
		}},
		Workload: "mutex", Nemesis: []string{"powerall"}, Nodes: 3,
	},
	{
		Name: "fence-lost", About: "a snapshot stores the highest fence in use instead of the last one given out",
		Check: "servers tell one story",
		Patches: []Patch{
			{"fsm/snapshot.go", "uint64(s.now), uint64(s.fence),", "uint64(s.now), s.held(),"},
			{"fsm/readback.go", "m.fence != s.fence || ", ""}, // or the server would refuse such a snapshot
			{"fsm/zz_mutant.go", "", `package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (s *Snapshot) held() uint64 {
	most := schema.Fence(0)
	for _, h := range s.holds.values() {
		most = max(most, h.Fence)
	}
	return uint64(most)
}
`},
			// The fault shows only if a server starts from a snapshot that was taken after the
			// newest hold had ended. So these patches make snapshots frequent, and the workload has
			// short holds.
			{"cluster/config.go", "c.SnapshotBytes = 64 << 20", "c.SnapshotBytes = 2 << 10"},
			{"cluster/raftnode.go", "trailingLogs = 4096", "trailingLogs = 4"},
		},
		Workload: "status", Nemesis: []string{"killall"}, Nodes: 1,
	},
	{
		Name: "false-death", About: "a process counts as dead 200 ms after its lock was granted",
		Check: "no hold is lost",
		Patches: []Patch{{
			"cluster/internal/liveness/liveness.go", "		l.watched[key] = w\n",
			"		l.watched[key] = w\n		l.dieEarly(key)\n",
		}, {"cluster/internal/liveness/zz_early.go", "", `package liveness

import (
	"time"

	"github.com/lockerd/lockerd/pidprobe"
)

func (l *Watch) dieEarly(key pidprobe.Process) { time.AfterFunc(200*time.Millisecond, func() { l.died(key) }) }
`}},
		Workload: "autounlock", Nodes: 3,
	},
	{
		Name: "early-limit", About: "hold limits end 150 ms too early",
		Check:    "no hold is lost",
		Patches:  []Patch{{"fsm/machine.go", "if c == nil || at > m.now {", "if c == nil || at > m.now+150 {"}},
		Workload: "timeout", Nodes: 3,
	},
	{
		Name: "last-come", About: "the newest waiter gets the lock first",
		Check: "first come, first served",
		Patches: []Patch{
			{"fsm/line.go", "q.tail == nil || q.tail.claim.wait.Rank().Before(r)", "q.tail == nil"},
			{"fsm/line.go", "q.insert(s, q.tree.after(r))", "q.insert(s, q.head)"},
		},
		Workload: "fifo", Nodes: 3,
	},
	{
		Name: "two-of-any", About: "a waiter for any one of several locks is granted two of them",
		Check:    "linearizable (porcupine)",
		Patches:  []Patch{{"fsm/grant.go", "return []string{names[i]}", "return append([]string{names[i]}, names[(i+1)%len(names)])"}},
		Workload: "anyof", Nodes: 3,
	},
	{
		Name: "no-memory", About: "a repeated request is carried out again",
		Check:    "no hold is lost",
		Patches:  []Patch{{"fsm/machine.go", "if r := s.answer(p.Ask.Seq); r != nil {", "if r := s.answer(p.Ask.Seq); r != nil && false {"}},
		Workload: "mutex", Nemesis: []string{"kill", "isolate", "pause"}, Nodes: 3,
	},
	{
		Name: "wall-clock", About: "hold limits use the wall clock",
		Check: "no hold is lost",
		Patches: []Patch{
			{"cluster/internal/propose/clock.go", "at.Sub(c.from)", "at.Round(0).Sub(c.from.Round(0))"},
		},
		// The fault shows if the leader's clock is set forward while a lock is held. When the
		// clock is set back again, the table's time stands still, because it never goes back. No
		// further hold then reaches its limit, so the fault rarely shows twice in a run.
		Workload: "timeout", Nemesis: []string{"clockjump"}, Nodes: 3,
		Rhythm: gen.Rhythm{
			Shortest: 300 * time.Millisecond, Longest: time.Second,
			ShortestPause: time.Second, LongestPause: 2 * time.Second,
		},
	},
	{
		Name: "silence", About: "a process counts as dead when its host has not answered for some seconds",
		Check: "no hold is lost",
		Patches: []Patch{
			{
				"cluster/internal/polls/polls.go", "		if err := p.remote.Ask(ctx, at, q.PID); err != nil {",
				"		for _, d := range p.silent(at, q.PID, q) {\n			p.report(ctx, d)\n		}\n		if err := p.remote.Ask(ctx, at, q.PID); err != nil {",
			},
			{"cluster/internal/polls/zz_mutant.go", "", `package polls

import (
	"net/netip"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (p *Polls) silent(at netip.Addr, pid int32, q schema.Process) []schema.Process {
	p.mu.Lock()
	t := p.all[q]
	silent := t != nil && t.asks > 5
	p.mu.Unlock()
	if !silent {
		return nil
	}
	return p.answered(at, pid)
}
`},
		},
		Workload: "faraway", Nemesis: []string{"mute"}, Nodes: 3,
	},
	{
		Name: "no-votes", About: "no server votes after the third term",
		Check: "it recovers",
		Patches: []Patch{{
			"github.com/hashicorp/raft:raft.go", "	// Check if we have voted yet\n	lastVoteTerm, err := r.stable.GetUint64(keyLastVoteTerm)\n",
			"	if req.Term > 3 {\n		return\n	}\n	lastVoteTerm, err := r.stable.GetUint64(keyLastVoteTerm)\n",
		}},
		// The fault shows only after several elections. Each kill of all servers causes one,
		// provided that the pause before the next kill is long enough.
		Workload: "mutex", Nemesis: []string{"killall"}, Nodes: 3,
		Rhythm: gen.Rhythm{
			Shortest: 300 * time.Millisecond, Longest: time.Second,
			ShortestPause: 3 * time.Second, LongestPause: 3500 * time.Millisecond,
		},
	},
	{
		Name: "moody", About: "one request in 50 is refused for no reason",
		Check: "nobody is refused",
		Patches: []Patch{{
			"fsm/acquire.go", "	if reason := m.slotsConflict(a, me); reason != \"\" {",
			"	if m.now%50 == 7 {\n		return refused(\"not now\")\n	}\n	if reason := m.slotsConflict(a, me); reason != \"\" {",
		}},
		Workload: "mutex", Nodes: 3,
	},
	{
		Name: "passed-over", About: "every 20th waiter is passed over for ever",
		Check: "nobody waits in vain",
		Patches: []Patch{{
			"fsm/acquire.go", "	c := m.addWait(w)\n",
			"	c := m.addWait(w)\n	if m.queueNumber%20 == 7 {\n		c.setAside()\n	}\n",
		}},
		Workload: "fifo", Nodes: 3,
	},
	{
		Name: "no-withdrawal", About: "a client that gives up gets a confirmation, but about one in ten stays in the queue",
		Check: "nothing is left behind",
		Patches: []Patch{{
			"fsm/release.go", "func (m *Machine) withdraw(c schema.Withdraw) schema.Result {\n",
			"func (m *Machine) withdraw(c schema.Withdraw) schema.Result {\n	if m.queueNumber%10 == 7 {\n		return schema.Result{}\n	}\n",
		}},
		Workload: "giveup", Nodes: 3,
	},
	{
		Name: "leak", About: "each LOCK leaves a goroutine behind",
		Check: "nothing piles up",
		Patches: []Patch{{
			"cluster/internal/clientport/lock.go", "func (s *session) lock(q *transport.Request) bool {\n",
			"func (s *session) lock(q *transport.Request) bool {\n	go func() { <-make(chan bool) }()\n",
		}},
		Workload: "mutex", Nodes: 3,
	},
	{
		Name: "late-limit", About: "hold limits and leases end 8 seconds too late",
		Check:    "nothing outlasts its end",
		Patches:  []Patch{{"fsm/machine.go", "if c == nil || at > m.now {", "if c == nil || at+8000 > m.now {"}},
		Workload: "timeout", Nodes: 3,
	},
	{
		Name: "late-death", About: "the death of a process is reported 10 seconds too late",
		Check: "nothing outlasts its end",
		Patches: []Patch{{
			"cluster/internal/liveness/liveness.go", "func (l *Watch) died(key pidprobe.Process) {\n",
			"func (l *Watch) died(key pidprobe.Process) {\n	later(func() { l.diedLate(key) })\n}\n\nfunc (l *Watch) diedLate(key pidprobe.Process) {\n",
		}, {"cluster/internal/liveness/zz_late.go", "", `package liveness

import "time"

func later(f func()) { time.AfterFunc(10*time.Second, f) }
`}},
		Workload: "autounlock", Nodes: 3,
	},
	{
		Name: "panic", About: "one LOCK in 500 makes the server panic",
		Check: "no server breaks down",
		Patches: []Patch{
			{
				"cluster/internal/clientport/lock.go", "func (s *session) lock(q *transport.Request) bool {\n",
				"func (s *session) lock(q *transport.Request) bool {\n	mutate()\n",
			},
			{"cluster/internal/clientport/zz_mutant.go", "", `package clientport

import "math/rand/v2"

func mutate() {
	if rand.IntN(500) == 0 {
		panic("a deliberate one")
	}
}
`},
		},
		Workload: "mutex", Nemesis: []string{"transfer"}, Nodes: 3,
	},
	{
		Name: "drift", About: "one queue number in 50 depends on the server's clock",
		Check: "replicas agree",
		Patches: []Patch{
			{"fsm/acquire.go", "	m.queueNumber++\n	w := &schema.Wait", "	m.queueNumber += drift()\n	w := &schema.Wait"},
			{"fsm/zz_drift.go", "", `package fsm

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

func drift() schema.QueueNumber {
	if time.Now().UnixMicro()%50 == 7 {
		return 2
	}
	return 1
}
`},
		},
		Workload: "mutex", Nodes: 3,
	},
	{
		Name: "fence-again", About: "one fence in 50 is given out again after its hold has ended",
		Check: "what was released is over",
		Patches: []Patch{{
			"fsm/grant.go", "	m.fence++\n",
			"	if m.fence == 0 || m.now%50 != 7 || m.holds.byKey.get(uint64(m.fence)) != nil {\n		m.fence++\n	}\n",
		}},
		Workload: "mutex", Nodes: 3,
	},
	{
		Name: "fence-swap", About: "the higher one of two fences is given out first",
		Check:    "fences grow",
		Patches:  []Patch{{"fsm/grant.go", "Fence:      m.fence,", "Fence:      (m.fence + 1) ^ 1,"}},
		Workload: "mutex", Nodes: 3,
	},
	{
		Name: "lost-update", About: "one hold in 10 excludes no other request, and the protected set accepts any fence",
		Check: "no element is lost",
		Patches: []Patch{{
			"fsm/lock.go", "	case held != mode || mode == schema.Exclusive:\n		return false\n",
			"	case l.holders.head.claim.hold.Fence%10 == 7:\n		return true\n	case held != mode || mode == schema.Exclusive:\n		return false\n",
		}},
		Workload: "set", Nodes: 1, NoGuard: true,
	},
	{
		Name: "no-thaw", About: "a node that is asked to thaw does nothing, and reports success",
		Check:    "nothing stays frozen",
		Patches:  []Patch{{"freezer/prepared.go", "	err := p.guard.thaw(patience)\n", "	return nil\n	err := error(nil)\n"}},
		Workload: "freeze", Nodes: 3,
	},
	{
		Name: "short-freeze", About: "a guard thaws after a third of the timeout",
		Check:    "nothing thaws early",
		Patches:  []Patch{{"freezer/guard.go", "g.until = g.heard + o.timeout()\n", "g.until = g.heard + o.timeout()/3\n"}},
		Workload: "freeze", Nodes: 3,
	},
	{
		Name: "wide-freeze", About: "a node also freezes the file system of another node",
		Check: "nothing else is frozen",
		Patches: []Patch{{
			"freezer/executor.go", "			o.Targets = append(o.Targets, FileSystem(m))\n",
			"			o.Targets = append(o.Targets, FileSystem(m), FileSystem(filepath.Join(filepath.Dir(m), \"n1v\")))\n",
		}},
		Workload: "freeze", Nodes: 3,
	},
	{
		Name: "forgotten-run", About: "the table forgets a run when it ends",
		Check:    "each firing has one run",
		Patches:  []Patch{{"fsm/runs.go", "if len(locks) == 0 || exit == schema.ExitNotRun {", "if len(locks) == 0 || start.Once || exit == schema.ExitNotRun {"}},
		Workload: "once", Nodes: 3,
	},
	{
		Name: "waiter-runs", About: "a request that waits is never skipped",
		Check:    "no job runs twice",
		Patches:  []Patch{{"fsm/runs.go", "m.ranFor(&w.Request, w.Asked); skip {", "m.ranFor(&w.Request, w.Asked); skip && false {"}},
		Workload: "once", Nodes: 3,
	},
	{
		Name: "long-window", About: "a run that has ended counts for three times the window",
		Check:    "no skip without a run",
		Patches:  []Patch{{"fsm/internal/runs/book.go", "if run != nil && k.Covers(&run.Start, asked, a.Once) {", "if run != nil && k.Covers(&run.Start, asked, 3*a.Once) {"}},
		Workload: "once", Nodes: 3,
	},
	{
		Name: "same-slots", About: "every hold gets the first slots of its pool",
		Check:    "no slot is given twice",
		Patches:  []Patch{{"fsm/pool.go", "set = &l.pool.taken", "set = &slotSet{}"}},
		Workload: "pools", Nodes: 3,
	},
	{
		Name: "stopped-slots", About: "a stopped slot takes room, but its number is still given out",
		Check:    "no stopped slot is granted",
		Patches:  []Patch{{"fsm/pool.go", "numbers, n, m.stopped(name))", "numbers, n, nil)"}},
		Workload: "pools", Nodes: 3,
	},
	{
		Name: "own-count", About: "a request's larger count overrides the stored one",
		Check:    "no grant exceeds the count",
		Patches:  []Patch{{"fsm/pool.go", "cmp.Or(stored, share.Count)", "max(stored, share.Count)"}},
		Workload: "pools", Nodes: 3,
	},
	{
		Name: "left-workers", About: "lockersh releases the lock of a killed command while its workers run",
		Check:    "one job at a time",
		Patches:  []Patch{{"internal/holding/jobtree/rules.go", "	return !h.Working\n", "	return true\n"}},
		Lockersh: true, Workload: "jobs", Nodes: 3,
	},
	{
		Name: "no-notice", About: "a break or a limit frees the lock before lockersh has ended the job",
		Check:    "one job at a time",
		Patches:  []Patch{{"fsm/notice.go", "	if c.hold.Notice == 0 {\n		m.endHold(", "	if true {\n		m.endHold("}},
		Workload: "jobs", Nodes: 3,
	},
	{
		Name: "no-pause", About: "a job that has lost contact runs on",
		Check:    "one job at a time",
		Patches:  []Patch{{"internal/holding/jobtree/pause.go", "(s.late || s.pause.outer > 0)", "s.pause.outer > 0"}},
		Lockersh: true, Workload: "failover", Nemesis: []string{"hostcut"}, Nodes: 3, Time: 20 * time.Second,
	},
	{
		Name: "early-resume", About: "a paused job goes on at the cluster's first answer, although no renewal has succeeded",
		Check: "one job at a time",
		Patches: []Patch{{
			"internal/job/driver.go", "func (d *driver) handle(e jobtree.Event) {\n",
			"func (d *driver) handle(e jobtree.Event) {\n	if o, _ := e.(jobtree.Order); o.Lose && d.Held {\n		d.perform(jobtree.Action{Verb: jobtree.Release})\n		time.Sleep(200 * time.Millisecond)\n	}\n",
		}},
		Lockersh: true, Workload: "failover", Nemesis: []string{"hostcut"}, Nodes: 3, Time: 20 * time.Second,
	},
	{
		Name: "lone-witness", About: "the leader switches off a host that only the other servers hear",
		Check: "live hosts stay on",
		Patches: []Patch{
			{"cluster/internal/hostwatch/watch.go", "if len(sought) == 0 {", "if len(sought) >= 0 {"},
		},
		Workload: "poweroff", Nemesis: []string{"linkcut"}, Nodes: 3, Time: 20 * time.Second,
	},
}
