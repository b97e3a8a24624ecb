package systest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// stopTimeEnv changes how long a holder is stopped. The default is stopTime.
	stopTimeEnv = "LOCKERD_STOP_TIME"
	stopTime    = 15 * time.Second

	// cutTime is how long hosts stay cut off. It is longer than the 10 s after which the leader
	// gives up a disconnected node that has no waiters.
	cutTime = 20 * time.Second
	// lookEvery is the pause of a client that repeats a request.
	lookEvery = 20 * time.Millisecond
)

// TestAStoppedHolderKeepsItsLock: a stopped process is not dead, however long it is stopped.
func TestAStoppedHolderKeepsItsLock(t *testing.T) {
	t.Parallel()
	long := stopTime
	if s := os.Getenv(stopTimeEnv); s != "" {
		var err error
		long, err = time.ParseDuration(s)
		must(t, err)
	}
	f := start(t, farm.Options{Servers: 3})
	sh := startLockersh(t, f.Nodes[0], "one", "cat")
	owner, pid := sh.awaitLock(t, f.Nodes[0], "one")
	waiter := queued(t, f.Nodes[1].Client(), "next", "one", owner)
	// Either lockersh or its command is the holder, so stop both.
	must(t, sh.Process.Signal(syscall.SIGSTOP))
	must(t, syscall.Kill(pid, syscall.SIGSTOP))
	over, tick := time.After(long), time.NewTicker(lookEvery)
	defer tick.Stop()
	tries := 0
	for stopped := true; stopped; tries++ {
		select {
		case <-over:
			stopped = false
		case <-tick.C:
		}
		heldBy(t, f.Nodes[tries%3].Client(), "one", owner)
	}
	t.Logf("stopped for %v, refused to others %d times", long, tries)
	waiter.silent(t, "next")
	must(t, syscall.Kill(pid, syscall.SIGCONT))
	must(t, sh.Process.Signal(syscall.SIGCONT))
	heldBy(t, f.Nodes[2].Client(), "one", owner)
	sh.finish(t)
	must(t, waiter.grant("next", grantTime))
}

// TestPartitionedHostsKeepTheirLocks cuts off the hosts of the leader, a follower and an agent.
// Processes there hold locks, and nobody can know whether they live. So the locks stay held
// until the hosts are back and report which processes have died.
func TestPartitionedHostsKeepTheirLocks(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 5, Agents: 1, Hosts: true})
	lead, agent := leader(t, f), f.Nodes[5]
	servers := slices.DeleteFunc(f.Followers(lead), func(n *farm.Node) bool { return n == agent })
	others := servers[1:]
	var cuts []*cutHost
	for _, n := range []*farm.Node{lead, servers[0], agent} {
		cuts = append(cuts, newCutHost(t, n))
	}
	for _, c := range cuts {
		must(t, c.node.Cut())
	}
	for _, c := range cuts {
		c.await(t, others[0])
		c.dying.kill()
	}
	over, tick := time.After(cutTime), time.NewTicker(lookEvery)
	defer tick.Stop()
	for i, isCut := 0, true; isCut; i++ {
		select {
		case <-over:
			isCut = false
		case <-tick.C:
		}
		for _, c := range cuts {
			heldBy(t, others[i%3].Client(), c.name("living"), c.name("living"))
			heldBy(t, others[i%3].Client(), c.name("dying"), c.name("dying"))
			heldBy(t, others[i%3].Client(), c.name("command"), c.owner)
		}
	}
	for _, c := range cuts {
		for of, w := range c.waiters {
			w.silent(t, "the waiter for "+c.name(of))
		}
	}

	for _, c := range cuts {
		must(t, c.node.Heal())
	}
	for _, c := range cuts {
		must(t, c.waiters["dying"].grant("next", grantTime))
	}
	ready(t, f)
	for _, c := range cuts {
		heldBy(t, c.node.Client(), c.name("living"), c.name("living"))
		heldBy(t, c.node.Client(), c.name("command"), c.owner)
		c.waiters["living"].silent(t, "the waiter for "+c.name("living"))
		c.waiters["command"].silent(t, "the waiter for "+c.name("command"))
		c.command.finish(t)
		must(t, c.waiters["command"].grant("next", grantTime))
		c.living.kill()
		must(t, c.waiters["living"].grant("next", grantTime))
	}
}

// cutHost is a host that the test cuts off. Three holders run there, each with its own lock. The
// holders "living" and "dying" use the name of their lock as their owner name.
type cutHost struct {
	node          *farm.Node
	living, dying *process
	command       *command
	owner         string // lockersh's own owner name
	waiters       map[string]*wire
}

func (s *cutHost) name(of string) string { return of + "-" + s.node.Name }

func newCutHost(t *testing.T, n *farm.Node) *cutHost {
	t.Helper()
	s := &cutHost{node: n, living: sleeper(t, n), dying: sleeper(t, n), waiters: make(map[string]*wire)}
	s.living.hold(t, n.Client(), s.name("living"), s.name("living"))
	s.dying.hold(t, n.Client(), s.name("dying"), s.name("dying"))
	s.command = startLockersh(t, n, s.name("command"), "cat")
	s.owner, _ = s.command.awaitLock(t, n, s.name("command"))
	return s
}

// await queues a client of another node for each of the locks.
func (s *cutHost) await(t *testing.T, at *farm.Node) {
	t.Helper()
	for of, owner := range map[string]string{"living": s.name("living"), "dying": s.name("dying"), "command": s.owner} {
		s.waiters[of] = queued(t, at.Client(), "next", s.name(of), owner)
	}
}

// TestHolderDeathsAreNoticedWhileLeadersDie kills holders on all hosts while leaders die, too,
// and sometimes the agent. A lock must stay held while its holder lives, and must be granted to
// the next client after the death.
func TestHolderDeathsAreNoticedWhileLeadersDie(t *testing.T) {
	const crowd, rounds, leastKills = 10, 10, 3
	f := start(t, farm.Options{Servers: 3, Agents: 1, Named: farm.CanName()})
	agent := f.Nodes[3]
	var survivors []*process
	for i, n := range f.Nodes {
		p := sleeper(t, n)
		p.hold(t, n.Client(), fmt.Sprint("survivor", i), fmt.Sprint("survivor", i))
		survivors = append(survivors, p)
	}
	m := deathTest{nodes: f.Nodes}
	ctx, cancel := context.WithCancelCause(limited(t, 3*time.Minute))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel(nil)
	// If the rounds ran freely, all holders could be dead before leastKills leaders were killed.
	// So the rounds are split into leastKills parts. Part i waits for begun[i], which is closed
	// just before leader i is killed.
	var begun [leastKills]chan struct{}
	for i := range begun {
		begun[i] = make(chan struct{})
	}
	for i := range crowd {
		wg.Go(func() {
			for j := range rounds {
				select {
				case <-begun[j*leastKills/rounds]:
				case <-ctx.Done():
					return
				}
				if err := m.killHolder(ctx, i*rounds+j); err != nil {
					cancel(fmt.Errorf("holder %d: %w", i*rounds+j, err))
					return
				}
			}
		})
	}
	kills := 0
	for moved := 0; moved < crowd*rounds && ctx.Err() == nil; kills, moved = kills+1, m.count() {
		if kills < leastKills {
			close(begun[kills])
		}
		victims := []*farm.Node{leader(t, f)}
		if kills%3 == 1 {
			victims = append(victims, agent)
		}
		for _, n := range victims {
			n.Kill()
		}
		leader(t, f)
		for _, n := range victims {
			must(t, n.Start())
		}
		ready(t, f)
		// A node reports no death just after its start: see AnchorWait in package liveness. Without this
		// wait, two servers could lead in turn, and always be killed before that time is over.
		must(t, farm.Await(ctx, "the next grant", func() error {
			if m.count() == moved {
				return fmt.Errorf("only %d of %d locks have moved, after %d leaders were killed", moved, crowd*rounds, kills+1)
			}
			return nil
		}))
	}
	wg.Wait()
	must(t, context.Cause(ctx))
	t.Logf("%d holders and %d leaders killed; the time from death to grant was %v in the median, and %v at most",
		m.count(), kills, m.took[len(m.took)/2], m.took[len(m.took)-1])
	if kills < leastKills {
		t.Errorf("%d leaders were killed, want at least %d", kills, leastKills)
	}
	for i, p := range survivors {
		heldBy(t, f.Nodes[(i+1)%len(f.Nodes)].Client(), fmt.Sprint("survivor", i), fmt.Sprint("survivor", i))
		p.kill()
	}
	testwait.Within(t, grantTime, "the last locks to be free", func() error {
		text, err := ask(f.Nodes[0].Client(), "LOCK_LIST", grantTime)
		if text = strings.TrimSpace(text); err == nil && text != "" {
			err = fmt.Errorf("still held: %q", text)
		}
		return err
	})
}

var errEarly = errors.New("its lock was granted while it lived")

// deathTest kills processes, and measures how soon other clients get their locks.
type deathTest struct {
	nodes []*farm.Node

	mu   sync.Mutex
	took []time.Duration // from death to grant, sorted
}

func (m *deathTest) count() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.took)
}

// killHolder starts a process that holds a lock, and kills it. It returns when another client
// has got and released the lock.
func (m *deathTest) killHolder(ctx context.Context, i int) error {
	lock, home := fmt.Sprint("lock", i), m.nodes[i%len(m.nodes)]
	p, err := startSleeper(home)
	if err != nil {
		return err
	}
	defer p.kill()
	if err := m.hold(ctx, p, i, lock); err != nil {
		return err
	}
	type grant struct {
		l   *locker.Locker
		at  time.Time
		err error
	}
	got := make(chan grant, 1)
	waits := make(chan struct{}, 1)
	go func() {
		o := locker.Options{
			Hosts: m.hosts(i + 1), Port: fmt.Sprint(home.Port), Locks: []string{lock}, User: "next-" + lock,
			HoldLimit: locker.NoLimit, ConnectTries: 1000, ConnectDelay: 10 * time.Millisecond,
		}
		o.Hooks.Waiting = func(string) {
			select {
			case waits <- struct{}{}:
			default:
			}
		}
		l, err := locker.Acquire(ctx, o)
		got <- grant{l, time.Now(), err}
	}()
	life := time.After(time.Hour)
	for alive := true; alive; {
		select {
		case <-waits:
			life = time.After(rand.N(500 * time.Millisecond))
		case <-life:
			alive = false
		case g := <-got:
			return fmt.Errorf("the next client's wait ended while the holder lived: %w", cmp.Or(g.err, errEarly))
		}
	}
	killed := time.Now()
	if err := p.Process.Kill(); err != nil {
		return err
	}
	g := <-got
	switch {
	case g.err != nil:
		return fmt.Errorf("the next client did not get the lock: %w", g.err)
	case g.at.Before(killed):
		return errEarly
	}
	m.mu.Lock()
	at, _ := slices.BinarySearch(m.took, g.at.Sub(killed))
	m.took = slices.Insert(m.took, at, g.at.Sub(killed))
	m.mu.Unlock()
	return g.l.Unlock(ctx)
}

func (m *deathTest) hosts(first int) []string {
	var hosts []string
	for i := range m.nodes {
		hosts = append(hosts, m.nodes[(first+i)%len(m.nodes)].Host)
	}
	return hosts
}

// hold takes a lock for the process. It tries all nodes until one grants it.
func (m *deathTest) hold(ctx context.Context, p *process, i int, lock string) error {
	return farm.Await(ctx, "the holder's lock", func() error {
		i++
		w, err := dial(m.nodes[i%len(m.nodes)].Client())
		if err != nil {
			return err
		}
		defer w.Close()
		user := "holder-" + lock
		if err := w.send("proto 2\n%s", p.lock(user, lock, 0, 1)); err != nil {
			return err
		}
		return w.grant(user, grantTime)
	})
}

// TestOldClientKeepsItsLockOnAReusedPID: old clients do not send a start time. When such a
// client has died, another process gets its pid at once, and takes another lock. The second
// process must keep its lock, even if the node learns of the first process's death only after
// that.
func TestOldClientKeepsItsLockOnAReusedPID(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS) {
		return
	}
	ownProc(t)
	f := start(t, farm.Options{})
	n := f.Nodes[0]
	at := n.Client()
	lock := func(user, lock string, pid int) string {
		return fmt.Sprintf("user %s\nlocks %s\nblock 0\ntimeout 0\nautounlock 1\npid %d\nhostname %s\nLOCK\n\n", user, lock, pid, n.Hostname())
	}
	for i := range 6 {
		one, two := fmt.Sprint("one", i), fmt.Sprint("two", i)
		first := sleeper(t, n)
		pid := first.Process.Pid
		holder, second := connect(t, at), connect(t, at)
		must(t, holder.send("%s", lock("first", one, pid)))
		must(t, holder.grant("first", grantTime))
		waiter := queued(t, at, "next", one, "first")
		stopped := i%2 == 0 // if true, the node hears of the death and of the new lock at the same time
		if stopped {
			must(t, n.Signal(syscall.SIGSTOP))
		}
		first.kill()
		other := startWithPID(t, n, pid)
		must(t, second.send("%s", lock("second", two, pid)))
		if stopped {
			must(t, n.Signal(syscall.SIGCONT))
		}
		must(t, second.grant("second", grantTime))
		must(t, waiter.grant("next", grantTime))
		third := queued(t, at, "third", two, "second")
		third.silent(t, "third")
		// The second process must also keep its lock when an old client reports the first one's
		// death.
		if _, err := ask(at, fmt.Sprintf("DEAD_PID %s %d", n.Hostname(), pid), grantTime); err != nil {
			t.Fatal(err)
		}
		heldBy(t, at, two, "second")
		other.kill()
		must(t, third.grant("third", grantTime))
	}
}
