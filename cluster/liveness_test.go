package cluster

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/pidprobe"
)

// sleeper starts a process that can hold locks. It is killed at the end of the test.
func sleeper(t testing.TB) (*exec.Cmd, schema.Process) {
	t.Helper()
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	p, err := pidprobe.Lookup(int32(cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	return cmd, schema.Process{Host: "h", PID: p.PID, Start: p.Start, Boot: liveness.ThisPlace().Boot}
}

// TestALockLastsAsLongAsItsProcess kills a holder's process with SIGKILL, and does not reap it.
// The next waiter, on another node, gets the lock.
func TestALockLastsAsLongAsItsProcess(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	f.leader()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var took []time.Duration
	for i := range 20 {
		cmd, p := sleeper(t)
		holder := fmt.Sprintf("holder%d", i)
		_, res, err := f.nodes[i%3].Acquire(ctx, schema.Acquire{Owner: holder, Locks: []string{"a"}, Block: true, Process: p, Autounlock: true}, func(schema.Event) {})
		if err != nil || res.Code != schema.Granted {
			t.Fatalf("%s: got %+v, %v; want granted", holder, res, err)
		}
		w := &simWaiter{owner: fmt.Sprintf("waiter%d", i), node: f.nodes[(i+1)%3], told: make(chan struct{})}
		_, res, err = w.node.Acquire(ctx, schema.Acquire{Owner: w.owner, Locks: []string{"a"}, Block: true}, w.notify)
		if err != nil || res.Code != schema.Queued {
			t.Fatalf("%s: got %+v, %v; want queued", w.owner, res, err)
		}
		died := time.Now()
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		fence := w.fence(ctx, t)
		took = append(took, time.Since(died))
		if _, err := w.node.Submit(ctx, schema.Release{Fence: fence}); err != nil {
			t.Fatal(err)
		}
	}
	slices.Sort(took)
	t.Logf("time from the death to the grant: median %v, worst %v", took[len(took)/2], took[len(took)-1])
}

// TestAStoppedProcessKeepsItsLock stops a holder with SIGSTOP. It is alive, so it keeps its
// lock.
func TestAStoppedProcessKeepsItsLock(t *testing.T) {
	f := newFarm(t, 1)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd, p := sleeper(t)
	n := f.nodes[0]
	if _, res, err := n.Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}, Process: p, Autounlock: true}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
		t.Fatalf("got %+v, %v; want granted", res, err)
	}
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	// Kill a second holder, and wait until the node reports its death. If the node had mistaken the
	// stopped process for a dead one, it would have reported that by then.
	other, q := sleeper(t)
	if _, res, err := n.Acquire(ctx, schema.Acquire{Owner: "bob", Locks: []string{"b"}, Process: q, Autounlock: true}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
		t.Fatalf("got %+v, %v; want granted", res, err)
	}
	if err := other.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	if _, res, err := n.Acquire(ctx, schema.Acquire{Owner: "carl", Locks: []string{"b"}, Block: true}, func(schema.Event) {}); err != nil || res.Code != schema.Granted && res.Code != schema.Queued {
		t.Fatalf("got %+v, %v; want granted or queued", res, err)
	}
	for {
		res, err := n.Status(ctx, "carl", []string{"b"})
		if err != nil {
			t.Fatal(err)
		}
		if res.Code == schema.Granted {
			break
		}
	}
	if res, err := n.Status(ctx, "amy", []string{"a"}); err != nil || res.Code != schema.Granted {
		t.Fatalf("the lock of the stopped process: got %+v, %v; want granted", res, err)
	}
}

// TestNodeNoticesDeathsThatItMissed kills a holder while its node is down. The node notices the
// death when it starts again.
func TestNodeNoticesDeathsThatItMissed(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 1)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cmd, p := sleeper(t)
	if _, res, err := f.nodes[0].Acquire(ctx, schema.Acquire{Owner: "amy", Locks: []string{"a"}, Process: p, Autounlock: true}, func(schema.Event) {}); err != nil || res.Code != schema.Granted {
		t.Fatalf("got %+v, %v; want granted", res, err)
	}
	if err := f.nodes[0].Close(ctx); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	n := f.start(0)
	w := &simWaiter{owner: "bob", node: n, told: make(chan struct{})}
	_, res, err := n.Acquire(ctx, schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}, w.notify)
	if err != nil {
		t.Fatal(err)
	}
	if res.Code == schema.Queued {
		w.fence(ctx, t)
	}
}

// fakeProcesses are the processes of a simulated host.
type fakeProcesses struct {
	mu     sync.Mutex
	dead   map[pidprobe.Process]bool
	report map[pidprobe.Process]func(pidprobe.Process) // by watched process: called when it ends
	starts map[int32]uint64                            // by pid: start time of the process that has the pid now; 0 if the start time cannot be read
}

func newFakeProcesses() *fakeProcesses {
	return &fakeProcesses{
		dead:   make(map[pidprobe.Process]bool),
		report: make(map[pidprobe.Process]func(pidprobe.Process)),
		starts: make(map[int32]uint64),
	}
}

// setPID gives a pid to a new process. If lives is false, setPID leaves the pid unused instead.
func (m *fakeProcesses) setPID(pid int32, start uint64, lives bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.starts, pid)
	if lives {
		m.starts[pid] = start
	}
}

func (m *fakeProcesses) watched() (list []pidprobe.Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for p := range m.report {
		list = append(list, p)
	}
	slices.SortFunc(list, func(a, b pidprobe.Process) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Start, b.Start))
	})
	return list
}

func (m *fakeProcesses) watcher(dead func(pidprobe.Process)) Processes {
	return fakeWatcher{fakeProcesses: m, died: dead}
}

type fakeWatcher struct {
	PIDsOnly
	*fakeProcesses
	died func(pidprobe.Process)
}

func (w fakeWatcher) Identify(p pidprobe.Process) (pidprobe.Process, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p.Start != 0 {
		return p, nil
	}
	start, ok := w.starts[p.PID]
	switch {
	case !ok:
		return p, pidprobe.ErrDead
	case start == 0:
		return p, pidprobe.ErrUnsure
	}
	p.Start = start
	return p, nil
}

func (w fakeWatcher) Watch(p pidprobe.Process) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.dead[p] {
		go w.died(p)
		return nil
	}
	w.report[p] = w.died
	return nil
}

func (w fakeWatcher) Unwatch(p pidprobe.Process) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.report, p)
}

func (fakeWatcher) Close() error { return nil }

func (m *fakeProcesses) kill(p pidprobe.Process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dead[p] = true
	if report := m.report[p]; report != nil {
		delete(m.report, p)
		go report(p)
	}
}

// TestSimulatedDeathsFreeLocks kills holders while leaders change. No lock is granted while its
// holder lives. At the end the table is empty.
func TestSimulatedDeathsFreeLocks(t *testing.T) {
	rounds := rounds(1000)
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		hosts := make(map[string]*fakeProcesses)
		s.configure = func(c *Config) {
			m := hosts[c.Name]
			if m == nil {
				m = newFakeProcesses()
				hosts[c.Name] = m
			}
			c.Host = c.Name
			c.Processes = func(dead func(pidprobe.Process), _ func(error)) (Processes, error) { return m.watcher(dead), nil }
		}
		s.grow(3)
		defer s.close()
		for i := range rounds {
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
			defer cancel()
			leader := s.leader()
			host := s.peers[i%3].ID
			p := schema.Process{Host: host, PID: int32(i + 1), Start: uint64(i + 1)}
			lock := []string{fmt.Sprintf("l%d", i%7)}
			// The request goes through a node on another host than the process.
			via := s.nodes[s.peers[(i+1)%3].ID]
			_, res, err := via.Acquire(ctx, schema.Acquire{Owner: fmt.Sprint("o", i), Locks: lock, Block: true, Process: p, Autounlock: true}, func(schema.Event) {})
			if err != nil || res.Code != schema.Granted {
				t.Fatalf("round %d: got %+v, %v; want granted", i, res, err)
			}
			if i%4 == 0 {
				s.net.Isolate(leader.cfg.Name + ":1")
			}
			w := &simWaiter{owner: fmt.Sprint("w", i), node: s.nodes[s.peers[(i+2)%3].ID], told: make(chan struct{})}
			var killed atomic.Bool
			granted := make(chan schema.Fence, 1)
			go func() {
				_, res, err := w.node.Acquire(ctx, schema.Acquire{Owner: w.owner, Locks: lock, Block: true}, w.notify)
				fence := res.Fence
				if err == nil && res.Code == schema.Queued {
					fence = w.fence(ctx, t)
				} else if err != nil || res.Code != schema.Granted {
					t.Errorf("round %d: got %+v, %v; want granted", i, res, err)
				}
				if !killed.Load() {
					t.Errorf("round %d: the lock was granted while its holder lived", i)
				}
				granted <- fence
			}()
			// Leave time for elections, and for a wrong grant to show up.
			time.Sleep(time.Duration(1+i%5) * time.Second)
			if i%8 == 0 {
				s.net.Heal()
			}
			killed.Store(true)
			hosts[host].kill(liveness.Probed(p))
			time.Sleep(10 * time.Millisecond)
			s.net.Heal()
			fence := <-granted
			if _, err := w.node.Submit(ctx, schema.Release{Fence: fence}); err != nil {
				t.Fatalf("round %d: release: %v", i, err)
			}
		}
		table, err := s.leader().Table(context.Background(), false)
		if err != nil || len(table.Holds)+len(table.Waits) != 0 {
			t.Errorf("at the end: got %d holds, %d waits, %v; want none", len(table.Holds), len(table.Waits), err)
		}
		for _, n := range s.nodes {
			if !n.liveness.Idle() {
				t.Errorf("%s still watches processes", n.Name())
			}
		}
	})
}

// TestReusedPIDIsANewProcess has two processes with the same pid, one after the other. Old
// clients send no start time. Each hold must end with its own process.
func TestReusedPIDIsANewProcess(t *testing.T) {
	const host, pid = "h.example", 77
	old := schema.Process{Host: host, PID: pid} // as old clients send it, without a start time
	for _, c := range []struct {
		name string
		run  func(u pidReuseTest)
	}{
		{"the first death is reported later", func(u pidReuseTest) {
			u.setPID(pid, 1, true)
			u.hold("a", "first", old)
			u.setPID(pid, 2, true)
			u.hold("b", "second", old)
			u.kill(pidprobe.Process{Host: host, PID: pid, Start: 1})
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
		{"an anchor delays the report of the death", func(u pidReuseTest) {
			u.setPID(pid, 1, true)
			lift := u.anchor(old, u.hold("a", "first", old))
			u.kill(pidprobe.Process{Host: host, PID: pid, Start: 1})
			u.n.awaitDeath(u.T, old)
			u.setPID(pid, 2, true)
			u.hold("b", "second", old)
			lift()
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
		{"the first process had ended before the node looked it up", func(u pidReuseTest) {
			lift := u.anchor(old, u.n.lastFence()+1)
			u.hold("a", "first", old)
			u.n.awaitDeath(u.T, old)
			u.hold("c", "first", old) // this process has ended, too
			u.awaitFree("c")
			u.setPID(pid, 2, true)
			u.hold("b", "second", old)
			lift()
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
		{"the first process waits", func(u pidReuseTest) {
			u.setPID(pid, 1, true)
			u.hold("a", "other", schema.Process{})
			u.queue("a", "first", old)
			u.setPID(pid, 2, true)
			u.hold("b", "second", old)
			u.release("a")
			u.wantOwner("a", "first")
			u.kill(pidprobe.Process{Host: host, PID: pid, Start: 1})
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
		{"the second process takes over the hold", func(u pidReuseTest) {
			u.setPID(pid, 1, true)
			u.hold("a", "first", old)
			u.setPID(pid, 2, true)
			u.hold("a", "first", old)
			if now := u.watched(); len(now) != 1 || now[0].Start != 2 {
				u.Fatalf("got watched processes %v, want the second one", now)
			}
			u.kill(pidprobe.Process{Host: host, PID: pid, Start: 2})
			u.awaitFree("a")
		}},
		{"start times cannot be read", func(u pidReuseTest) {
			u.setPID(pid, 0, true)
			u.hold("a", "first", old)
			first := u.watched()
			u.hold("b", "second", old)
			if now := u.watched(); len(first) != 1 || len(now) != 2 {
				u.Fatalf("got watched processes %v, then %v; want 1, then 2", first, now)
			}
			u.kill(first[0])
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
		{"the holds are loaded from the table again", func(u pidReuseTest) {
			u.setPID(pid, 1, true)
			u.hold("a", "first", old)
			u.setPID(pid, 2, true)
			u.hold("b", "second", old)
			if err := u.n.resync.reloadOwned(u.n.life.Context()); err != nil {
				t.Fatal(err)
			}
			u.kill(pidprobe.Process{Host: host, PID: pid, Start: 1})
			u.awaitFree("a")
			u.wantOwner("b", "second")
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newFakeProcesses()
			f := newFarm(t, 1, func(c *Config) {
				c.Host = host
				c.Processes = func(dead func(pidprobe.Process), _ func(error)) (Processes, error) { return m.watcher(dead), nil }
			})
			u := pidReuseTest{t, m, f.nodes[0]}
			c.run(u)
			for _, p := range u.watched() {
				u.kill(p)
			}
			u.awaitFree("b") // the node noticed the end of the second process
		})
	}
}

// pidReuseTest is a node on a host with fake processes.
type pidReuseTest struct {
	*testing.T
	*fakeProcesses
	n *Node
}

func (u pidReuseTest) hold(lock, owner string, p schema.Process) schema.Fence {
	u.Helper()
	res := u.n.mustAcquire(u.T, schema.Acquire{Owner: owner, Locks: []string{lock}, Process: p, Autounlock: p.PID != 0}, func(schema.Event) {})
	if res.Code != schema.Granted {
		u.Fatalf("%s for %s: got %+v, want granted", lock, owner, res)
	}
	return res.Fence
}

func (u pidReuseTest) queue(lock, owner string, p schema.Process) {
	u.Helper()
	res := u.n.mustAcquire(u.T, schema.Acquire{Owner: owner, Locks: []string{lock}, Block: true, Process: p, Autounlock: true}, func(schema.Event) {})
	if res.Code != schema.Queued {
		u.Fatalf("%s for %s: got %+v, want queued", lock, owner, res)
	}
}

func (u pidReuseTest) release(lock string) {
	u.Helper()
	_, err := u.n.Submit(u.Context(), schema.Break{Locks: []string{lock}, By: "test"})
	must(u.T, err)
}

func (u pidReuseTest) anchor(p schema.Process, f schema.Fence) (lift func()) {
	u.Helper()
	lift, err := u.n.Anchor(p, f, func() {})
	must(u.T, err)
	return lift
}

func (u pidReuseTest) awaitFree(lock string) {
	u.Helper()
	must(u.T, waitUntil(lock+" to be free", func() bool { return tableOf{u.T, u.n}.Holder(lock) == "" }))
}

func (u pidReuseTest) wantOwner(lock, owner string) {
	u.Helper()
	if h := (tableOf{u.T, u.n}).Holder(lock); h != owner {
		u.Fatalf("%s is held by %q, want %q", lock, h, owner)
	}
}

func (n *Node) lastFence() (f schema.Fence) {
	n.server.replica.View(func(m *fsm.View) { f = m.Counts().Fence })
	return f
}

// startInNamespace starts a process with the given pid in a pid namespace of its own. It
// returns the Boot value of such a process: the boot id and the namespace.
func startInNamespace(t *testing.T, pid int32) string {
	t.Helper()
	testenv.NeedRoot(t, "a pid namespace needs root")
	cmd := exec.Command("unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", `
		echo $(($1-1)) >/proc/sys/kernel/ns_last_pid; sleep 1000 & test $! = $1 && stat -L -c %i /proc/self/ns/pid && wait`, "sh", fmt.Sprint(pid))
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	namespace, err := bufio.NewReader(out).ReadString('\n')
	must(t, err)
	boot, _, _ := strings.Cut(liveness.ThisPlace().Boot, "/")
	return boot + "/" + strings.TrimSpace(namespace)
}

// TestDeathHintIgnoresContainers has a client report a dead pid. A process in a container has
// the same pid, and keeps its lock.
func TestDeathHintIgnoresContainers(t *testing.T) {
	n := newFarm(t, 1).nodes[0]
	cmd, p := sleeper(t)
	must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	p.Host = n.self.host
	contained := schema.Process{Host: n.self.host, PID: p.PID, Boot: startInNamespace(t, p.PID)}
	otherName := p // the dead process, under another name of this host; the node watches no processes under that name
	otherName.Host, otherName.Start, otherName.Boot = n.self.host+".example", 0, ""
	for lock, q := range map[string]schema.Process{"a": contained, "b": otherName} {
		if res := n.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Process: q, Autounlock: true}, func(schema.Event) {}); res.Code != schema.Granted {
			t.Fatalf("got %+v, want granted", res)
		}
		must(t, n.Dead(t.Context(), schema.Process{Host: q.Host, PID: q.PID}))
	}
	if h := (tableOf{t, n}).Holder("a"); h != "a" {
		t.Errorf("the container's lock is held by %q, want the owner a", h)
	}
	if h := (tableOf{t, n}).Holder("b"); h != "" {
		t.Errorf("the dead process's lock is held by %q, want nobody", h)
	}
}

// Two containers on a host without a node have one name and pid. A report cannot say which process has ended.
func TestDeathHintSparesNamesakes(t *testing.T) {
	n := newFarm(t, 1).nodes[0]
	for _, lock := range []string{"77", "78"} {
		p := schema.Process{Host: "pod", PID: 7, Boot: "far/" + lock}
		n.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Process: p, Autounlock: true}, func(schema.Event) {})
	}
	err := n.Dead(t.Context(), schema.Process{Host: "pod", PID: 7})
	if table := (tableOf{t, n}); err == nil || table.Holder("77") == "" || table.Holder("78") == "" {
		t.Errorf("the report has ended a hold, or was accepted: %v", err)
	}
}
