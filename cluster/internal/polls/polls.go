// Package polls finds ended processes on hosts that have no node. The leader asks pidstatd, a small
// daemon on such a host, whether each process still lives.
package polls

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// pollEach is the time between two questions about the same process, if there are few
	// processes. Gap is the shortest time between any two questions. IPC::Locker limits its
	// questions to the same rate.
	pollEach = time.Second
	Gap      = 10 * time.Millisecond

	// pollFresh is the longest time that an answer is assumed to take. An answer is ignored if the
	// latest question about its process is older.
	//
	// The pidstat protocol has no request ids, so an answer cannot be matched to its question.
	// Suppose that a process dies, and the answer "dead" is delayed. Meanwhile a new process reuses
	// the pid and takes a lock. The answer must not end that new hold. So an answer ends only the
	// holds that the leader has known for longer than pollFresh. [Polls.fill] makes one exception.
	pollFresh = 5 * time.Second

	// maxExamined is how many processes one call of [Polls.ask] examines before it gives up. pollPause
	// is the pause after a call that has examined all processes and found none to ask about. In
	// most farms each host has a node, so there is nothing to ask.
	maxExamined = 1024
	pollPause   = 100 * time.Millisecond

	// ScanEvery is the shortest time between two scans of the whole table.
	ScanEvery = 30 * time.Second
)

// Config is what Polls need from their node.
type Config struct {
	Log      hclog.Logger
	Liveness *liveness.Watch
	Open     func() (Remote, error)

	Table   func() *fsm.Snapshot
	Watched func(schema.Process) bool // reports whether a connected node watches the process
	Lost    func() int                // how many connections of other nodes have ended so far
	Hosts   func() []string           // the names of the hosts on which a node of this cluster runs

	// Overdue returns the holds that the table would give to the next request. It may be nil.
	Overdue func() map[schema.Fence]bool

	// Report asks the cluster to end the holds and waiters of a dead process.
	Report func(context.Context, schema.ProcessGone) error
}

// Polls is the leader's list of processes that hold or wait with autounlock on hosts without a
// node. It asks the pidstatds there about one process after the other. Processes that a
// connected node watches are left out, so the list is short in most farms. After a node
// disconnects, the next scan of the table adds that node's processes to the list. Only the
// answer "dead" ends a hold; a host that does not answer keeps its locks.
//
// The pidstat protocol identifies a process only by its pid. So a dead process whose pid was reused
// seems to live. Polls never asks about processes in containers, because the host's pidstatd
// sees different pids.
//
// Polls also skips the processes of the leader's own host, which it recognises by the current boot id.
// A node that runs on that host outside any container already watches them. That node may miss
// processes in containers, but a pidstatd cannot be asked about those anyway.
type Polls struct {
	Config
	nodeHosts *nodeHosts
	remote    Remote // nil until there is something to ask
	failed    bool   // Open has failed; this is logged only once
	sifted    time.Time

	mu           sync.Mutex
	filled       bool           // fill has added the result of the latest scan
	asked        bool           // a question has been sent
	backlog      []schema.Event // events that came before filled was set
	scanned      time.Time
	lost         int // the result of Lost at the last scan
	all          map[schema.Process]*polled
	ring         []*polled // the processes in all that do not rest, in the order in which the leader asks about them
	turn         int       // index in ring of the next process to ask about
	pids         map[int32][]*polled
	fences       map[schema.Fence]*polled
	queueNumbers map[schema.QueueNumber]*polled
	hosts        map[string]*remoteHost
	lookupQueue  []*remoteHost // hosts whose addresses must be looked up
	lookups      int           // number of lookups under way
}

// polled is a process that the leader asks about.
type polled struct {
	process      schema.Process
	host         *remoteHost
	ringIndex    int                        // index in Polls.ring, or resting
	fences       map[schema.Fence]time.Time // when the leader learned of each hold
	queueNumbers map[schema.QueueNumber]time.Time
	asks         int                      // number of questions so far; selects the next address to ask
	asked        time.Time                // time of the latest question
	dead         map[netip.Addr]time.Time // the addresses that say it is dead, and when each said so last
}

// New makes Polls that ask about nothing yet: see [Polls.Run].
func New(c Config) *Polls {
	return &Polls{
		Config:       c,
		nodeHosts:    &nodeHosts{Config: c},
		all:          make(map[schema.Process]*polled),
		pids:         make(map[int32][]*polled),
		fences:       make(map[schema.Fence]*polled),
		queueNumbers: make(map[schema.QueueNumber]*polled),
		hosts:        make(map[string]*remoteHost),
	}
}

// Run asks until ctx ends.
func (p *Polls) Run(ctx context.Context) {
	var lookups sync.WaitGroup
	defer lookups.Wait()
	defer p.close()
	rest := time.Duration(0)
	for ctx.Err() == nil {
		p.scan()
		p.sift()
		slot, end := context.WithTimeout(ctx, max(p.gap(), rest))
		rest = 0
		if !p.ask(ctx, lookups.Go) {
			rest = pollPause
		}
		p.listen(ctx, slot)
		end()
	}
}

// Processes returns how many processes the leader asks about.
func (p *Polls) Processes() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.ring)
}

// Empty reports whether nothing is remembered of any process or host.
func (p *Polls) Empty() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.all)+len(p.ring)+len(p.pids)+len(p.fences)+len(p.queueNumbers)+len(p.hosts)+p.lookups == 0
}

func (p *Polls) close() {
	if p.remote != nil {
		_ = p.remote.Close()
	}
}

// gap is the time until the next question.
func (p *Polls) gap() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(pollEach/time.Duration(max(len(p.ring), 1)), Gap)
}

// ask sends one question, about the next process that is due and whose host has a known address. It
// also starts the lookups that are due. It returns false if it has examined all processes and found
// none to ask about.
func (p *Polls) ask(ctx context.Context, run func(func())) (more bool) {
	p.mu.Lock()
	all := len(p.ring)
	p.mu.Unlock()
	defer p.startLookups(ctx, run)
	for range min(all, maxExamined) {
		q, ok := p.next()
		if !ok || p.nodeHosts.hasNode(q) {
			continue
		}
		at, ok := p.address(q)
		if !ok {
			continue
		}
		if err := p.remote.Ask(ctx, at, q.PID); err != nil {
			p.Log.Debug("cannot send a question to a pidstatd", "host", q.Host, "address", at, "error", err)
		}
		return true
	}
	return all > maxExamined
}

// next returns the process whose turn it is. The result is false if there is no process, or if
// the last question about it is less than pollEach old.
func (p *Polls) next() (schema.Process, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.ring) == 0 {
		return schema.Process{}, false
	}
	p.turn %= len(p.ring)
	t := p.ring[p.turn]
	p.turn++
	return t.process, time.Since(t.asked) >= pollEach
}

// listen receives answers until the context "slot" ends, which is when the next question is due.
func (p *Polls) listen(ctx, slot context.Context) {
	if p.remote == nil {
		<-slot.Done()
		return
	}
	for slot.Err() == nil {
		at, pid, err := p.remote.Receive(slot)
		if err != nil {
			// Either the slot context has ended, or the socket reports that a host has refused a
			// datagram. Other hosts may still answer.
			select {
			case <-time.After(Gap):
			case <-slot.Done():
			}
			continue
		}
		for _, q := range p.answered(at, pid) {
			if !p.nodeHosts.hasNode(q) {
				p.report(ctx, q)
			}
		}
	}
}

// answered notes that the pidstatd at an address says that a pid is dead. It returns the
// processes that are now certain to be dead. A host name with several addresses may stand for
// several hosts, so each address has to say so.
func (p *Polls) answered(at netip.Addr, pid int32) (dead []schema.Process) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.pids[pid] {
		if time.Since(t.asked) > pollFresh || !slices.Contains(t.host.addrs, at) {
			continue
		}
		t.dead[at] = time.Now()
		if !t.knownBefore().IsZero() {
			dead = append(dead, t.process)
		}
	}
	return dead
}

// knownBefore returns the cutoff for a report of the process's death: the report ends only the
// holds and waiters that the leader knew before that time (see pollFresh). The result is zero until
// all addresses have said that the process is dead.
func (t *polled) knownBefore() (at time.Time) {
	for _, a := range t.host.addrs {
		said, ok := t.dead[a]
		if !ok {
			return time.Time{}
		}
		if at.IsZero() || said.Before(at) {
			at = said
		}
	}
	if at.IsZero() {
		return at
	}
	return at.Add(-pollFresh)
}

// report asks the cluster to end the holds and waiters of a dead process.
func (p *Polls) report(ctx context.Context, q schema.Process) {
	for {
		gone, ok := p.deathOf(q)
		if !ok {
			return
		}
		if err := p.Report(ctx, gone); err != nil {
			p.Log.Debug("cannot report the death of a process; will ask about it again", "host", q.Host, "pid", q.PID, "error", err)
			return // Run will ask about the process again
		}
		p.mu.Lock()
		for _, f := range gone.Fences {
			if t := p.fences[f]; t != nil && t.process == q { // the hold may have moved
				p.dropFence(f)
			}
		}
		for _, t := range gone.QueueNumbers {
			p.dropWaiter(t)
		}
		p.mu.Unlock()
	}
}

// deathOf returns the next report about a dead process. ok is false if there is nothing to report.
func (p *Polls) deathOf(q schema.Process) (gone schema.ProcessGone, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.all[q]
	if t == nil {
		return gone, false
	}
	gone.Process = q
	before := t.knownBefore()
	for f, since := range t.fences {
		if len(gone.Fences) < liveness.MaxReport && since.Before(before) {
			gone.Fences = append(gone.Fences, f)
		}
	}
	for k, since := range t.queueNumbers {
		if len(gone.QueueNumbers) < liveness.MaxReport && since.Before(before) {
			gone.QueueNumbers = append(gone.QueueNumbers, k)
		}
	}
	slices.Sort(gone.Fences)
	slices.Sort(gone.QueueNumbers)
	return gone, len(gone.Fences)+len(gone.QueueNumbers) > 0
}
