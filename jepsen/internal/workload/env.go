package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Breaker asks the node with the given index to break all holds of a lock, and returns their
// owners. by is the name under which the servers report the break.
type Breaker func(ctx context.Context, node int, lock, by string) ([]string, error)

// Env is what all clients of a run share.
type Env struct {
	Rec     *history.Recorder
	Seed    uint64
	Hosts   []string // addresses of the nodes' client ports
	Clients int
	Locks   int
	Rate    float64 // actions a second, for all clients together
	Guard   bool    // Register, the data that a lock protects, refuses old fences
	Raw     bool    // clients speak the line protocol themselves and never retry
	KeyFile string  // if set, package client uses TLS; clients of the line protocol never do
	Break   Breaker
	Tokens  *Tokens // nil if the nodes have no key

	// SetSlots asks the node with the given index to store the count of a lock, or to clear it with 0.
	SetSlots func(ctx context.Context, node int, lock string, count int) error
	// SetPool is like SetSlots, and also switches fair shares on or off. If it is nil, no pool is fair.
	SetPool func(ctx context.Context, node int, lock string, count int, fair bool) error
	// StopSlot asks it to stop a slot, or to resume it. If refused is true, the request has had no effect.
	StopSlot func(ctx context.Context, node int, lock string, slot int, stop bool) (refused bool, err error)

	// Far calls a function in the network namespace of the clients' host, which has no node. It is
	// nil unless Workload.Far is set. HostName is the name that clients give for their own host.
	Far      func(func() error) error
	HostName string

	Register Register
	Jobs     *Jobs // nil unless Workload.Jobs is set

	Sites []*Site // nodes whose volume or process may be frozen
	Data  string  // directory where each node sees its volume

	mu        sync.Mutex
	abandoned map[string]bool
	processes int

	uses map[int]int // number of uses of each lock, if Raw

	poolRound atomic.Int64 // part of the names of pools; grows when the outcome of a change is unknown, or a slot stays stopped

	pidMu sync.Mutex // held while a process with a chosen pid is started
}

// rawUses is the number of requests after which a lock is replaced by one with a new name, if
// Env.Raw is set. This keeps the history of each lock short. Without retries many outcomes are
// unknown, and each unknown outcome may double the work of the linearizability check.
const rawUses = 200

// lockNames returns the names of locks for the next request.
func (e *Env) lockNames(locks []int) []string {
	if !e.Raw {
		return namesOf(locks)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.uses == nil {
		e.uses = map[int]int{}
	}
	var all []string
	for _, i := range locks {
		all = append(all, fmt.Sprintf("%s.%d", Lock(i), e.uses[i]/rawUses))
		e.uses[i]++
	}
	return all
}

// Abandon marks a user whose last operation has an unknown outcome. The janitor will break its
// holds; see the package comment.
func (e *Env) Abandon(user string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.abandoned == nil {
		e.abandoned = map[string]bool{}
	}
	e.abandoned[user] = true
}

// Abandoned says whether a user is marked as abandoned.
func (e *Env) Abandoned(user string) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.abandoned[user]
}

// AnyAbandoned says whether the janitor has to look for holds of abandoned users.
func (e *Env) AnyAbandoned() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.abandoned) > 0
}

// process returns a new process number. In a history, that number stands for a client; it is not a pid.
func (e *Env) process() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.processes++
	return e.processes - 1
}

// Lock returns the name of lock i.
func Lock(i int) string { return fmt.Sprintf("l%d", i) }

func namesOf(locks []int) []string {
	var all []string
	for _, i := range locks {
		all = append(all, Lock(i))
	}
	return all
}

// Workload is one way to use locks.
type Workload struct {
	Name  string
	About string
	// Mix changes the default mix of actions. It may be nil.
	Mix func(m *gen.Mix)
	// Act does one action. An error stops the run.
	Act func(ctx context.Context, c *Client, a gen.Action) error
	// Drive replaces Mix and Act in a workload whose clients follow a common schedule. It runs
	// all clients until ctx ends.
	Drive func(ctx context.Context, e *Env) error
	// Far puts the clients on a host that has a pidstatd, but no node.
	Far bool
	// IPCLocker says that some clients speak the protocol of IPC::Locker, which has no keys.
	IPCLocker bool
	// If Loses is true, a hold may end without a release: its limit or lease expires, it is
	// broken, or its process dies.
	Loses bool
	// If Freezes is true, each node gets executors, and a volume: a second file system, which they
	// can freeze.
	Freezes bool
	// Jobs says that the clients run real jobs under lockersh, on hosts of their own.
	Jobs bool
	// Failover is the jobs' --failover. If it is set, faults may hit their hosts.
	Failover time.Duration
	// PowerOffAfter is the servers' --power-off-after. If it is set, jobs run only on hosts with agents.
	PowerOffAfter time.Duration
	// Faults lists the only faults under which the workload can be judged. It may be nil.
	Faults []string
	// TrueClocks says that the servers' clocks must be right, so no fault may change them.
	TrueClocks bool
}

// Run runs all clients until ctx ends, and waits until each has finished its action.
func (w Workload) Run(ctx context.Context, e *Env) error {
	if w.Drive != nil {
		return w.Drive(ctx, e)
	}
	mix := gen.Mix{Locks: e.Locks, Names: 1, Try: 0.25, Read: 0.1, Hold: 20 * time.Millisecond}
	mix.Pause = time.Duration(float64(e.Clients) / e.Rate * float64(time.Second))
	if w.Mix != nil {
		w.Mix(&mix)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if w.Freezes {
		end, err := e.startProbers()
		if err != nil {
			return err
		}
		defer end()
	}
	var all sync.WaitGroup
	for i := range e.Clients {
		c := &Client{env: e, number: i, rng: rand.New(rand.NewPCG(e.Seed, uint64(i)))}
		c.newIdentity()
		actions := gen.NewStream(e.Seed, i, mix)
		all.Go(func() {
			for ctx.Err() == nil {
				a := actions.Next()
				if ctxtime.Sleep(ctx, a.Pause) != nil {
					return
				}
				if err := w.Act(ctx, c, a); err != nil {
					cancel(fmt.Errorf("client %d: %w", i, err))
				}
			}
		})
	}
	all.Wait()
	if err := context.Cause(ctx); err != nil && err != ctx.Err() {
		return err
	}
	return nil
}
