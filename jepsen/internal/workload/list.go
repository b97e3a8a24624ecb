package workload

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// All lists the workloads under the names that users give.
var All = []Workload{
	{
		Name: "mutex", About: "lock, hold, unlock; some clients do not wait, some only ask for the owner",
		Act: readOrHold,
	},
	{
		Name: "fifo", About: "all clients wait for one lock, and get it in the order of their requests",
		Mix: func(m *gen.Mix) { m.Locks, m.Try, m.Read, m.Hold = 1, 0, 0, 5*time.Millisecond },
		Act: plainHold,
	},
	{
		Name: "anyof", About: "lock any one of up to four",
		Mix: func(m *gen.Mix) { m.Names, m.Read = 4, 0 },
		Act: plainHold,
	},
	{
		Name: "allof", About: "lock all of up to three at once",
		Mix: func(m *gen.Mix) { m.Names, m.Read = 3, 0 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.hold(ctx, a, func(o *client.Options) { o.All = true })
		},
	},
	{
		Name: "shared", About: "readers share a lock, writers do not",
		Mix: func(m *gen.Mix) { m.Read = 0 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.hold(ctx, a, func(o *client.Options) { o.Shared = a.Roll < 0.7 })
		},
	},
	{
		Name: "slots", About: "up to three clients hold a lock at the same time",
		Mix: func(m *gen.Mix) { m.Read = 0 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.hold(ctx, a, func(o *client.Options) { o.Slots = 3 })
		},
	},
	{
		Name: "pools", About: "clients take several slots, with different counts and priorities, while the stored counts change and slots are stopped",
		Mix: func(m *gen.Mix) { m.Locks, m.Read, m.Hold = poolLocks, 0, 60*time.Millisecond },
		Act: usePool,
	},
	{
		Name: "status", About: "ask for the owners of locks while other clients take and release them",
		Mix: func(m *gen.Mix) { m.Read, m.Hold = 0.6, 5*time.Millisecond },
		Act: readOrHold,
	},
	{
		Name: "timeout", About: "holds with limits, half of them short; some clients keep a lock beyond its limit", Loses: true,
		Mix: func(m *gen.Mix) { m.Read, m.Hold = 0, 500*time.Millisecond },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.hold(ctx, a, func(o *client.Options) {
				o.HoldLimit = 400 * time.Millisecond
				if a.Roll < 0.5 {
					// The event of a hold's end may arrive a second late. That would hide an early
					// end under the short limit, but the check still detects one under this limit.
					o.HoldLimit = 4 * time.Second
				}
			})
		},
	},
	{
		Name: "autounlock", About: "locks held by processes, half of which are killed", Loses: true,
		Mix: func(m *gen.Mix) { m.Read, m.Hold = 0, 50*time.Millisecond },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.holdForChild(ctx, a)
		},
	},
	{
		Name: "faraway", About: "like autounlock, but with the original protocol, on a host without a node", Loses: true, Far: true, IPCLocker: true,
		// The leader asks the host's pidstatd whether the holder lives, but ignores the answers
		// in the first five seconds of a hold. So the lock of a dead process stays held for a
		// while. This workload therefore uses twice as many locks.
		Mix: func(m *gen.Mix) { m.Locks, m.Read, m.Hold = 2*m.Locks, 0, 2*time.Second },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.holdForChild(ctx, a)
		},
	},
	{
		Name: "compat", About: "half of the clients speak the protocol of IPC::Locker", IPCLocker: true,
		Mix: func(m *gen.Mix) { m.Names = 2 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			switch {
			case c.number%2 == 0:
				return c.useOriginalProtocol(ctx, a)
			case a.Read:
				return c.read(Lock(a.Locks[0]))
			}
			return plainHold(ctx, c, a)
		},
	},
	{
		Name: "giveup", About: "half of the requests give up soon, and must leave nothing behind",
		Mix: func(m *gen.Mix) { m.Hold = 60 * time.Millisecond },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			if a.Read {
				return c.read(c.env.lockNames(a.Locks[:1])[0])
			}
			return c.hold(ctx, a, func(o *client.Options) {
				if a.Roll < 0.5 {
					o.WaitLimit = 10*time.Millisecond + time.Duration(a.Roll*float64(400*time.Millisecond))
				}
			})
		},
	},
	{
		Name: "break", About: "some clients break the holds of others", Loses: true,
		Mix: func(m *gen.Mix) { m.Hold = 50 * time.Millisecond },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			if a.Roll < 0.15 {
				c.breakLock(c.env.lockNames(a.Locks[:1])[0])
				return nil
			}
			return readOrHold(ctx, c, a)
		},
	},
	{
		Name: "tokens", About: "half of the clients have token files, which are revoked while they wait and hold",
		// A node forgets what it knows of a file by its own clock.
		TrueClocks: true,
		Mix:        func(m *gen.Mix) { m.Locks, m.Read = 2*m.Locks, 0 },
		Act:        useTokenFile,
	},
	{
		Name: "fenced", About: "like set, but processes hold the lock; some are stopped for longer than their leases", Loses: true,
		Mix: func(m *gen.Mix) { m.Locks, m.Try, m.Read = 1, 0, 0 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.addByHolder(ctx, a)
		},
	},
	{
		Name: "freeze", About: "orders freeze file systems and processes, on one node or all; some requesters vanish, some guards are killed", Freezes: true,
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			if c.number < freezeClients {
				return c.freeze(ctx, a)
			}
			return plainHold(ctx, c, a)
		},
	},
	{
		Name: "set", About: "add to a set under the lock: read, work, write back",
		Mix: func(m *gen.Mix) { m.Locks, m.Try, m.Read = 1, 0, 0 },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.add(ctx, a)
		},
	},
	{
		Name: "once", About: "all clients ask to run a job on a schedule, up to a second apart; only one runs it",
		// The cluster's promise of a single run needs server clocks that differ by much less
		// than onceWindow. The clock faults would make them differ by more.
		Drive: fire, TrueClocks: true,
	},
	{
		Name: "jobs", About: "real jobs under lockersh are cancelled, killed and broken; the kernel says whether two ran at once", Loses: true, Jobs: true,
		Mix: func(m *gen.Mix) { m.Hold = 300 * time.Millisecond },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			return c.runJob(ctx, a, pick(c, testjob.Shapes), pick(c, jobEnds))
		},
	},
	{
		Name: "failover", About: "like jobs, but with --failover 10s, and under faults of up to 25 s", Loses: true, Jobs: true,
		// A job pauses in time only if the servers' clocks run about as fast as its own.
		Failover: 10 * time.Second, TrueClocks: true,
		Mix: func(m *gen.Mix) { m.Hold = 300 * time.Millisecond },
		Act: runFailoverJob,
	},
	{
		Name: "poweroff", About: "like jobs, but the servers can switch silent hosts off, and under faults of up to 25 s", Loses: true, Jobs: true,
		PowerOffAfter: 10 * time.Second,
		Faults:        []string{"hostcut", "hostcutall", "kill", "linkcut", "stall", "stallall", "transfer"},
		Mix:           func(m *gen.Mix) { m.Hold = 2 * time.Second },
		Act: func(ctx context.Context, c *Client, a gen.Action) error {
			// The servers switch no host off for a hold that fails over, and lockctl init turns failover on.
			shape, end := pick(c, testjob.Shapes), pick(c, jobEnds)
			end.options = slices.Concat(end.options, []string{"--failover=off"})
			return c.runJob(ctx, a, shape, end)
		},
	},
}

// Named returns the workload of that name.
func Named(name string) (Workload, bool) {
	for _, w := range All {
		if w.Name == name {
			return w, true
		}
	}
	return Workload{}, false
}

// readOrHold asks for the owner of a lock if the action is a read. Otherwise it calls plainHold.
func readOrHold(ctx context.Context, c *Client, a gen.Action) error {
	if a.Read {
		return c.read(c.env.lockNames(a.Locks[:1])[0])
	}
	return plainHold(ctx, c, a)
}

// plainHold is Client.hold with the default options.
func plainHold(ctx context.Context, c *Client, a gen.Action) error {
	return c.hold(ctx, a, func(*client.Options) {})
}

// hold takes the locks of an action, keeps them for a.Hold, and releases them. adapt may change the
// options of the request.
func (c *Client) hold(ctx context.Context, a gen.Action, adapt func(*client.Options)) error {
	o := c.options(c.env.lockNames(a.Locks))
	o.Try = a.Try
	adapt(&o)
	h, err := c.acquire(o)
	if h == nil {
		return err
	}
	_ = ctxtime.Sleep(ctx, a.Hold) // returns early if the run ends
	c.release(h)
	return nil
}

// breakLock breaks all holds of a lock.
func (c *Client) breakLock(lock string) {
	// The breaker's name is unique, so that the checks can match this break with its events.
	by := c.user + "-" + time.Duration(c.rng.Int64N(1<<40)).String()
	op := history.Op{Process: c.process, Type: history.Invoke, F: history.Break, Locks: []string{lock}, Value: by}
	ctx, cancel := context.WithTimeout(context.Background(), opTime)
	defer cancel()
	c.env.Rec.Add(op)
	owners, err := c.env.Break(ctx, c.number%len(c.env.Hosts), lock, by)
	op.Type = history.OK
	if len(owners) > 0 {
		op.Owner = owners[0]
	}
	if err != nil {
		op.Type, op.Error = history.Info, err.Error()
	}
	c.env.Rec.Add(op)
	if err != nil {
		c.newIdentity()
	}
}
