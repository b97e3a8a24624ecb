package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
)

// Time limits and intervals of a run.
const (
	startTime      = 30 * time.Second       // until a new cluster is ready
	recoverTime    = 30 * time.Second       // until the cluster is ready after the last heal
	superviseEvery = time.Second            // between two attempts to restart nodes that have ended
	minWorkTime    = 3 * time.Second        // clients continue this long after the recovery
	workTime       = 20 * time.Second       // and at most this much longer; see keepWorking
	cleanTime      = 45 * time.Second       // until the table is empty; a lost node's waiters stay for 30 s
	agreeTime      = 10 * time.Second       // until all nodes have applied the same index
	lookEvery      = 100 * time.Millisecond // between two polls, for example of the leader
)

// session is one run in progress.
type session struct {
	Config
	dir      string // of the sandbox
	work     workload.Workload
	rec      *history.Recorder
	cluster  *db.Cluster
	env      *workload.Env
	freezing func(string, bool)
	clocks   []ClockSample
}

// Run does one run, and stores its history. This process must be in a sandbox.
func Run(ctx context.Context, c Config) (in check.Input, err error) {
	if err := c.Validate(); err != nil {
		return in, err
	}
	dir, freezing, err := Enter()
	if err != nil {
		return in, err
	}
	s := &session{Config: c, dir: dir, rec: history.NewRecorder(), freezing: freezing}
	s.work, _ = workload.Named(c.Workload)
	s.cluster, err = db.New(s.clusterOptions())
	if err != nil {
		return in, err
	}
	for _, n := range s.cluster.Nodes {
		if n.Volume != nil {
			// An order may freeze the volume at any time. So tell the parent process that it is frozen
			// for the whole run. The parent then thaws the volume if this process dies.
			s.freezing(n.Volume.Dir, true)
		}
	}
	in, err = s.run(ctx)
	in.End.Ended = s.ended()
	for _, n := range s.cluster.Nodes {
		if n.Volume != nil {
			s.freezing(n.Volume.Dir, false)
		}
	}
	err = errors.Join(err, s.cluster.Close())
	in.End.Logs, in.End.Installs = readLogs(c.Store)
	if s.Clocks {
		err = errors.Join(err, history.WriteLines(filepath.Join(c.Store, clockFile), s.clocks))
	}
	return in, errors.Join(err, save(c.Store, in))
}

// clusterOptions describes the cluster of this run.
func (s *session) clusterOptions() db.Options {
	o := db.Options{Binary: s.Binary, Nodes: s.Nodes, Disks: s.dir, Logs: s.Store, JobHosts: s.work.Jobs, PowerOffAfter: s.work.PowerOffAfter}
	o.Replace = slices.ContainsFunc(s.Nemesis, nemesis.NeedsReplaceAfter)
	if s.work.Far {
		o.Pidstatd = s.Pidstatd
	}
	if s.Keys {
		o.Lockctl, o.IPCLocker = s.Lockctl, s.Access() == IPCLockerAccess
	}
	if s.work.Freezes {
		// While a process is connected to a node's admin socket, the node does not freeze that
		// process's descendants. The workload wants to freeze our children, so this process must not
		// connect itself. A relay process connects instead: for orders, and also for leader transfers
		// and server removals.
		o.Volumes, o.DialAdmin = true, workload.DialRelay
	}
	return o
}

func (s *session) run(ctx context.Context) (in check.Input, err error) {
	start, cancel := context.WithTimeout(ctx, startTime)
	defer cancel()
	if err := s.cluster.AwaitReady(start); err != nil {
		return in, err
	}
	tail := s.cluster.Follow(s.rec.Now)
	stopped := false
	defer func() {
		if !stopped {
			in.Events, _ = tail.Stop()
		}
	}()
	if err := tail.AwaitLive(start, s.cluster); err != nil {
		return in, err
	}
	s.env = &workload.Env{
		Rec: s.rec, Seed: s.Seed, Clients: s.Clients, Locks: s.Locks, Rate: s.Rate,
		Guard: !s.NoGuard, Break: s.breaker, SetSlots: s.setSlots, SetPool: s.setPool, StopSlot: s.stopSlot, Raw: s.Raw, KeyFile: s.cluster.ClientKey,
	}
	if s.cluster.ClientKey != "" {
		s.env.Tokens = &workload.Tokens{New: s.newTokenFile, Revoke: s.revokeToken}
	}
	if far := s.cluster.Far; far != nil {
		s.env.Far, s.env.HostName = far.Host.Within, far.Host.IP
	} else if s.env.HostName, err = os.Hostname(); err != nil {
		return in, err
	}
	for _, n := range s.cluster.Nodes {
		s.env.Hosts = append(s.env.Hosts, n.Client())
		if n.Volume != nil {
			s.env.Data = s.cluster.Data()
			s.env.Sites = append(s.env.Sites, &workload.Site{Node: n.Name, Admin: n.Admin(), Volume: n.Volume.Dir})
		}
	}
	if s.work.Jobs {
		if s.env.Jobs, err = s.prepareJobs(); err != nil {
			return in, err
		}
	}
	end := check.End{Workload: s.Workload, Loses: s.work.Loses, Guard: !s.NoGuard, Nemesis: len(s.Nemesis) > 0}
	if slices.ContainsFunc(s.Nemesis, nemesis.Hastens) {
		end.Hasten = nemesis.Fastest
	}
	before := s.usage(ctx)
	err = s.faultsAndClients(ctx, &end)
	if err == nil && s.work.Failover > 0 {
		err = s.env.ProbeLocks()
	}
	if err == nil {
		s.conclude(ctx, &end)
		end.Growth = s.growth(ctx, before)
	}
	if s.work.Jobs {
		err = errors.Join(err, s.concludeJobs(&end))
	}
	end.Set = s.env.Register.Set()
	s.awaitFence(tail, end.Fence)
	events, unread := tail.Stop()
	stopped = true
	return check.Input{Ops: s.rec.Ops(), Events: events, End: end}, errors.Join(err, unread)
}

// faultsAndClients injects the faults while the clients work. After the last fault, the cluster
// has to recover, and the clients work for a while longer.
func (s *session) faultsAndClients(ctx context.Context, end *check.End) (err error) {
	background, stop := context.WithCancel(ctx)
	var watchers sync.WaitGroup
	var switchErr error
	defer func() { stop(); watchers.Wait(); err = errors.Join(err, switchErr) }()
	watchers.Go(func() { switchErr = s.cluster.ServeSwitch(background, s.noteSwitchOff) })
	watchers.Go(func() { s.watchLeader(background) })
	watchers.Go(func() { s.janitor(background) })
	watchers.Go(func() { s.watchClocks(background) })

	clients, stopClients := context.WithCancel(ctx)
	defer stopClients()
	worked := make(chan error, 1)
	go func() { worked <- s.work.Run(clients, s.env) }()

	faults, stopFaults := context.WithTimeout(ctx, s.Time)
	defer stopFaults()
	rhythm := s.Rhythm
	if rhythm == (gen.Rhythm{}) {
		rhythm = gen.DefaultRhythm
	}
	if silence := max(s.work.Failover, s.work.PowerOffAfter); silence > 0 {
		rhythm = gen.Outages(silence, s.Time)
	}
	schedule := gen.Schedule(s.Seed, s.Nemesis, s.Time, rhythm)
	err = nemesis.Run(faults, &nemesis.Env{Cluster: s.cluster, Rec: s.rec, Freezing: s.freezing, Clocks: s.Clocks}, schedule)
	if err == nil {
		<-faults.Done()
		end.Healed = s.rec.Now()
		err = s.awaitRecovery(ctx, end)
	}
	if err == nil {
		s.keepWorking(ctx, end.Healed)
	}
	stopClients()
	return errors.Join(err, <-worked, ctx.Err())
}

// keepWorking lets the clients work for a while after the last heal. They get more time in two cases:
//
//   - The history still lacks the kind of operation that the workload tests; see check.Worked. A
//     short run may have missed a rare action, such as an order to all nodes.
//   - No lock was granted since the heal. Dead processes may hold all locks until their deaths are
//     noticed.
func (s *session) keepWorking(ctx context.Context, healed time.Duration) {
	_ = ctxtime.Sleep(ctx, minWorkTime)
	for until := time.Now().Add(workTime); !s.workedEnough(healed) && time.Now().Before(until) && ctx.Err() == nil; {
		_ = ctxtime.Sleep(ctx, lookEvery)
	}
}

// workedEnough says whether the history has the kind of operation that the workload tests, and a
// grant after the last heal.
func (s *session) workedEnough(healed time.Duration) bool {
	ops := s.rec.Ops()
	return check.Worked(s.Workload, ops) && slices.ContainsFunc(ops, func(op history.Op) bool {
		return op.F == history.Acquire && op.Type == history.OK && op.Time > healed
	})
}

// awaitRecovery waits until all nodes serve. If they do not within recoverTime, it returns no error
// and leaves end.Recover at 0, so that the check "it recovers" fails.
func (s *session) awaitRecovery(ctx context.Context, end *check.End) error {
	wait, cancel := context.WithTimeout(ctx, recoverTime)
	defer cancel()
	var err error
	for {
		// A node may end some time after its fault was healed, so each try starts the nodes that do
		// not run.
		try, cancel := context.WithTimeout(wait, superviseEvery)
		err = errors.Join(nemesis.Supervise(s.cluster), s.cluster.AwaitReady(try))
		cancel()
		if err == nil || wait.Err() != nil {
			break
		}
	}
	if err != nil {
		if ctx.Err() != nil {
			return err
		}
		s.rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: "recovery", Error: err.Error()})
		return nil
	}
	end.Recover = s.rec.Now() - end.Healed
	return nil
}

// conclude records what is left when all clients have stopped.
func (s *session) conclude(ctx context.Context, end *check.End) {
	ctx, cancel := context.WithTimeout(ctx, cleanTime+agreeTime)
	defer cancel()
	var err error
	for until := time.Now().Add(cleanTime); time.Now().Before(until); {
		if end.Kept, err = s.clean(ctx); err == nil && len(end.Kept) == 0 {
			break
		}
		if ctxtime.Sleep(ctx, lookEvery) != nil {
			break
		}
	}
	if err != nil {
		end.Kept = append(end.Kept, fmt.Sprintf("the table could not be read: %v", err))
	}
	for until := time.Now().Add(agreeTime); time.Now().Before(until) && !end.Agree; {
		end.Digests, end.Fence, end.Agree = s.digests(ctx)
		if ctxtime.Sleep(ctx, lookEvery) != nil {
			break
		}
	}
}

// digests asks all nodes for the digests of their tables, and says whether all have the same
// index.
func (s *session) digests(ctx context.Context) (list []check.Digest, fence uint64, sameIndex bool) {
	sameIndex = true
	for _, n := range s.cluster.Nodes {
		st, err := n.Status(ctx, true)
		if err != nil {
			return list, fence, false
		}
		list = append(list, check.Digest{Node: n.Name, Index: st.Index, Digest: st.Digest})
		sameIndex = sameIndex && st.Index == list[0].Index
		if st.Counts != nil {
			fence = max(fence, st.Counts.Fence)
		}
	}
	return list, fence, sameIndex
}

// awaitFence gives the event streams up to a second to report the last fence.
func (s *session) awaitFence(tail *db.Tail, fence uint64) {
	for until := time.Now().Add(time.Second); time.Now().Before(until) && tail.Fence() < fence; {
		time.Sleep(lookEvery / 5)
	}
}

// ended lists the nodes that ended by themselves.
func (s *session) ended() []string {
	var all []string
	for _, n := range slices.Concat(s.cluster.Nodes, s.cluster.Agents()) {
		all = append(all, n.EndedAlone()...)
	}
	if far := s.cluster.Far; far != nil {
		all = append(all, far.EndedAlone()...)
	}
	return all
}

// installed is the message that Raft logs when a server has installed a snapshot from the leader.
const installed = "Installed remote snapshot"

// readLogs returns all panics, fatal errors and data races in the servers' logs, and counts the
// snapshots that the servers received.
func readLogs(dir string) (complaints []string, installs int) {
	logs, _ := filepath.Glob(filepath.Join(dir, "lockerd-*.log"))
	for _, path := range logs {
		b, err := os.ReadFile(path)
		if err != nil {
			complaints = append(complaints, err.Error())
			continue
		}
		for line := range strings.Lines(string(b)) {
			bad := slices.ContainsFunc([]string{"panic: ", "fatal error: ", "WARNING: DATA RACE"}, func(w string) bool { return strings.HasPrefix(line, w) })
			if bad {
				complaints = append(complaints, filepath.Base(path)+": "+line)
			}
			if strings.Contains(line, installed) {
				installs++
			}
		}
	}
	return complaints, installs
}
