package cluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// parentAndChild is a process with a child. The child keeps the connection to the node open
// after its parent has died, as a command under lockersh may.
type parentAndChild struct {
	parent *exec.Cmd
	schema.Process
	conn     *os.File
	endChild io.Closer // closing this pipe ends the child
}

// newParentAndChild starts the process and its child. There is no anchor on the connection yet.
func newParentAndChild(t testing.TB, addr string) *parentAndChild {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	must(t, err)
	file, err := conn.(*net.TCPConn).File()
	must(t, err)
	must(t, conn.Close())
	t.Cleanup(func() { file.Close() })
	until, wake, err := os.Pipe()
	must(t, err)
	defer until.Close()
	t.Cleanup(func() { wake.Close() })
	// The child has the connection as descriptor 3. Its input is the pipe, and the child ends
	// when wake, the writing end, is closed. It leaves the process group, so that only the anchor lets it keep a lock.
	cmd := exec.Command("sh", "-c", "setsid sh -c 'echo; exec cat >/dev/null' <&4 & exec >&- 4<&- 3>&-; exec sleep 600")
	cmd.ExtraFiles = []*os.File{file, until}
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	// Wait until the child runs. If the parent died before that, nothing would hold the
	// connection.
	_, err = out.Read(make([]byte, 1))
	must(t, err)
	p, err := pidprobe.Lookup(int32(cmd.Process.Pid))
	must(t, err)
	return &parentAndChild{
		parent: cmd, conn: file, endChild: wake,
		Process: schema.Process{Host: "h", PID: p.PID, Start: p.Start, Boot: liveness.ThisPlace().Boot},
	}
}

// anchor turns the connection into an anchor of the hold with this fence. Then the test closes
// its own copy of the connection, so that only the child has the anchor open.
func (f *parentAndChild) anchor(t testing.TB, fence schema.Fence) {
	t.Helper()
	q := transport.Request{Verb: transport.VerbAnchor, Proto: 2, User: "u", Fence: uint64(fence), Host: f.Host, PID: f.PID, Start: f.Start, Boot: f.Boot}
	_, err := f.conn.Write(q.Append(nil, false))
	must(t, err)
	in := bufio.NewReader(f.conn)
	var got []string
	for range 2 {
		line, err := in.ReadString('\n')
		must(t, err)
		got = append(got, line)
	}
	if got[1] != fmt.Sprintf("anchored %d\n", fence) {
		t.Fatalf("got %q, want anchored %d", got, fence)
	}
	must(t, f.conn.Close())
}

// die kills the parent, and waits until it is dead.
func (f *parentAndChild) die(t testing.TB) {
	t.Helper()
	must(t, f.parent.Process.Kill())
	_ = f.parent.Wait()
}

// clientPorts opens a port for clients on every node, and returns the addresses.
func (f *farm) clientPorts() (addrs []string) {
	f.t.Helper()
	for _, n := range f.nodes {
		ln, err := clientport.Listen(f.t.Context(), "tcp", "127.0.0.1:0")
		must(f.t, err)
		addrs = append(addrs, ln.Addr().String())
		s := clientport.Start(nodeForSessions{n}, []net.Listener{ln}, clientport.Config{Logger: testLogger(n.Name())})
		f.t.Cleanup(s.Close)
	}
	return addrs
}

// awaitDeath waits until a node knows that a process is dead.
func (n *Node) awaitDeath(t testing.TB, p schema.Process) {
	t.Helper()
	must(t, waitUntil("death of "+strconv.Itoa(int(p.PID))+" at "+n.Name(), func() bool {
		return n.liveness.HasEnded(p)
	}))
}

func (n *Node) mustAcquire(t testing.TB, a schema.Acquire, notify func(schema.Event)) schema.Result {
	t.Helper()
	_, res, err := n.Acquire(t.Context(), a, notify)
	must(t, err)
	return res
}

// TestAChildKeepsItsParentsLock kills a process whose child has the anchor open. The next
// waiter gets the lock when the child ends, and not before. It makes no difference that all
// nodes of the host have noticed the parent's death.
func TestAChildKeepsItsParentsLock(t *testing.T) {
	testenv.Slow(t)
	for _, c := range []struct {
		name            string
		servers, agents int
	}{{"1 server", 1, 0}, {"3 servers", 3, 0}, {"a server and an agent", 1, 1}, {"a server and two agents", 1, 2}} {
		t.Run(c.name, func(t *testing.T) {
			nodes := c.servers + c.agents
			f := newFarm(t, c.servers)
			f.leader()
			for range c.agents {
				a, err := Open(t.Context(), Config{
					Name: "agent", Version: "test", Agent: true, DataDir: t.TempDir(), PidstatPort: -1,
					Join: []string{f.confs[0].Gossip}, Gossip: testenv.FreeAddress(t), Processes: OpenKernel, Logger: testLogger("agent"),
				})
				must(t, err)
				f.nodes = append(f.nodes, a)
			}
			addrs := f.clientPorts()
			for i := range nodes {
				proc := newParentAndChild(t, addrs[i])
				holder := fmt.Sprint("holder", i)
				ask := schema.Acquire{Owner: holder, Locks: []string{"a"}, Process: proc.Process, Autounlock: true}
				// Lock b has no anchor. Its release shows that the death was reported.
				unanchored := ask
				unanchored.Locks = []string{"b"}
				res := f.nodes[0].mustAcquire(t, ask, func(schema.Event) {})
				if res.Code != schema.Granted || f.nodes[0].mustAcquire(t, unanchored, func(schema.Event) {}).Code != schema.Granted {
					t.Fatalf("lock a: got %+v; want both a and b granted", res)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				defer cancel()
				next := &simWaiter{owner: fmt.Sprint("next", i), node: f.nodes[nodes-1], told: make(chan struct{})}
				other := &simWaiter{owner: fmt.Sprint("other", i), node: f.nodes[nodes-1], told: make(chan struct{})}
				for _, w := range []struct {
					*simWaiter
					lock string
				}{{next, "a"}, {other, "b"}} {
					if res := w.node.mustAcquire(t, schema.Acquire{Owner: w.owner, Locks: []string{w.lock}, Block: true}, w.notify); res.Code != schema.Queued {
						t.Fatalf("got %+v, want queued", res)
					}
				}
				proc.anchor(t, res.Fence)
				proc.die(t)
				// Wait until lock "b" is released. A node reports all known holds of a dead
				// process together, and it learned of "a" before "b". So by then it has also
				// decided whether to report "a".
				b := other.fence(ctx, t)
				for _, n := range f.nodes {
					if n.isAnchored(res.Fence) != (n == f.nodes[i]) {
						t.Errorf("%s has the anchor: %v, want %v", n.Name(), n != f.nodes[i], n == f.nodes[i])
					}
					n.awaitDeath(t, proc.Process)
					// While they wait, clients with autounlock report a holder's death in the same
					// way.
					must(t, n.Dead(ctx, proc.Process))
				}
				if st, err := f.nodes[0].Status(ctx, holder, []string{"a"}); err != nil || st.Fence != res.Fence {
					t.Fatalf("the child lives: got %+v, %v; want fence %d", st, err, res.Fence)
				}
				ended := time.Now()
				must(t, proc.endChild.Close())
				a := next.fence(ctx, t)
				t.Logf("time from the end of the child to the grant: %v", time.Since(ended))
				for _, fence := range []schema.Fence{a, b} {
					_, err := f.nodes[0].Submit(ctx, schema.Release{Fence: fence})
					must(t, err)
				}
			}
		})
	}
}

// A waiter reports the killed keeper of a descriptor to a restarted node, whose watch has not read the table yet.
func TestNoReportEndsTheHoldOfALockedFile(t *testing.T) {
	testenv.Slow(t)
	n := newFarm(t, 1).nodes[0]
	keeper, p := sleeper(t)
	p.Host = n.self.host
	owner := "host" + ident.LockedFile{Inode: 1}.Mark() + "_7_ann"
	fence := n.mustAcquire(t, schema.Acquire{Owner: owner, Locks: []string{"/a"}, Process: p, Autounlock: true}, func(schema.Event) {}).Fence
	must(t, waitUntil("the watch knows the hold", func() bool { return n.isAnchored(fence) }))
	n.liveness.Adopt(nil, []schema.Fence{fence}, nil)
	must(t, keeper.Process.Kill())
	_ = keeper.Wait()
	must(t, n.Dead(t.Context(), p))
	st, err := n.Status(t.Context(), owner, []string{"/a"})
	if err != nil || st.Fence != fence {
		t.Errorf("got %+v, %v; want that the hold stays", st, err)
	}
}

// A shepherd is killed before its job has an anchor. A waiter reports that death too, and lockersh then moves the hold.
func TestNoReportEndsAHoldBeforeItsAnchor(t *testing.T) {
	testenv.Slow(t)
	n := newFarm(t, 1).nodes[0]
	must(t, waitUntil("the latest format", func() bool { return n.server.format() == schema.LatestFormat }))
	shepherd, p := sleeper(t)
	p.Host = n.self.host
	job := schema.Acquire{Owner: "job", Locks: []string{"a"}, Process: p, Autounlock: true, Anchors: true, Extras: schema.Extras{Notice: 20_000}}
	fence := n.mustAcquire(t, job, func(schema.Event) {}).Fence
	must(t, shepherd.Process.Kill())
	_ = shepherd.Wait()
	must(t, n.Dead(t.Context(), p))

	// The table ends an orphaned hold by its clock, and any other hold in the entry of a report.
	for i := uint64(1); i <= n.server.raft.LastIndex(); i++ {
		var l raft.Log
		must(t, n.server.entries.GetLog(i, &l))
		e, _ := schema.DecodeEntry(l.Data) // Raft's own entries have no proposals
		for _, proposal := range e.Proposals {
			gone, _ := proposal.Command.(schema.ProcessGone)
			if slices.Contains(gone.Fences, fence) && !gone.Unwatched {
				t.Errorf("this report leaves no time for a move: %+v", gone)
			}
		}
	}
}

func (n *Node) isAnchored(f schema.Fence) bool {
	return len(n.liveness.Anchored([]schema.Fence{f})) > 0
}

// TestAnchorClosesWithItsHold makes anchors for a hold that is not granted yet, holds that end
// in several ways, holds that have ended already, a renewed hold, and a process of another host.
func TestAnchorClosesWithItsHold(t *testing.T) {
	f := newFarm(t, 1)
	n := f.nodes[0]
	_, p := sleeper(t)
	acquire := func(lock string, p schema.Process) schema.Fence {
		t.Helper()
		res := n.mustAcquire(t, schema.Acquire{Owner: "amy", Locks: []string{lock}, Process: p, Autounlock: true}, func(schema.Event) {})
		if res.Code != schema.Granted {
			t.Fatalf("got %+v, want granted", res)
		}
		return res.Fence
	}
	closer := func() (chan struct{}, func()) {
		ch := make(chan struct{})
		return ch, func() { close(ch) }
	}
	wait := func(what string, ch chan struct{}) {
		t.Helper()
		select {
		case <-ch:
		case <-time.After(20 * time.Second):
			t.Fatalf("%s: the anchor, or its hold, still exists after 20 s", what)
		}
	}

	t.Run("before the grant", func(t *testing.T) {
		cmd, p := sleeper(t)
		fence := acquire("x", p) + 1
		ch, f := closer()
		lift, err := n.Anchor(p, fence, f)
		must(t, err)
		if got := acquire("y", p); got != fence {
			t.Fatalf("got fence %d, want %d", got, fence)
		}
		must(t, cmd.Process.Kill())
		n.awaitDeath(t, p)
		must(t, waitUntil("release of x", func() bool { return tableOf{t, n}.Holder("x") == "" }))
		if h := (tableOf{t, n}).Holder("y"); h != "amy" {
			t.Fatalf("y is held by %q, want amy", h)
		}
		lift()
		wait("after lift and the end of the hold", closedWhen(func() bool { return tableOf{t, n}.Holder("y") == "" }))
		lift()
		select {
		case <-ch:
			t.Error("the callback of a lifted anchor was called")
		default:
		}
	})
	for name, end := range map[string]schema.Command{
		"release": schema.Release{Owner: "amy", Locks: []string{"z"}},
		"break":   schema.Break{Locks: []string{"z"}, By: "eve"},
	} {
		t.Run(name, func(t *testing.T) {
			fence := acquire("z", p)
			var all []chan struct{}
			for range 2 {
				ch, f := closer()
				_, err := n.Anchor(p, fence, f)
				must(t, err)
				all = append(all, ch)
			}
			_, err := n.Submit(t.Context(), end)
			must(t, err)
			for _, ch := range all {
				wait(name, ch)
			}
			ch, f := closer()
			_, err = n.Anchor(p, fence, f)
			must(t, err)
			wait("the hold had ended before", ch)
		})
	}
	t.Run("renewed", func(t *testing.T) {
		fence := acquire("r", p)
		ch, f := closer()
		_, err := n.Anchor(p, fence, f)
		must(t, err)
		acquire("r", p) // the same owner asks again
		if !n.isAnchored(fence) {
			t.Error("the anchor is gone after a renewal")
		}
		if err := n.resync.reloadOwned(n.life.Context()); err != nil {
			t.Fatal(err)
		}
		if !n.isAnchored(fence) {
			t.Error("the anchor is gone after a comparison with the table")
		}
		_, err = n.Submit(t.Context(), schema.Release{Fence: fence})
		must(t, err)
		wait("released", ch)
	})
	t.Run("process of another host", func(t *testing.T) {
		q := p
		q.Boot = "another"
		if _, err := n.Anchor(q, 1, func() {}); err != errOtherHost {
			t.Errorf("got %v, want %v", err, errOtherHost)
		}
	})
	if !n.liveness.Idle() {
		t.Error("the node still watches a process, or has an anchor")
	}
}

// closedWhen returns a channel that is closed when ok returns true.
func closedWhen(ok func() bool) chan struct{} {
	ch := make(chan struct{})
	go func() {
		if waitUntil("", ok) == nil {
			close(ch)
		}
	}()
	return ch
}

// TestStoppingServerKeepsAnchoredHolds stops the client port. That closes the anchors'
// connections. The node still keeps the anchors and their holds.
func TestStoppingServerKeepsAnchoredHolds(t *testing.T) {
	n := newFarm(t, 1).nodes[0]
	ln, err := clientport.Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	s := clientport.Start(nodeForSessions{n}, []net.Listener{ln}, clientport.Config{Logger: testLogger(n.Name())})
	proc := newParentAndChild(t, ln.Addr().String())
	res := n.mustAcquire(t, schema.Acquire{Owner: "amy", Locks: []string{"a"}, Process: proc.Process, Autounlock: true}, func(schema.Event) {})
	proc.anchor(t, res.Fence)
	proc.die(t)
	n.awaitDeath(t, proc.Process)
	s.Close()
	if !n.isAnchored(res.Fence) {
		t.Error("the node has dropped the anchor, as if the child had ended")
	}
	if st, err := n.Status(t.Context(), "amy", []string{"a"}); err != nil || st.Fence != res.Fence {
		t.Fatalf("after the stop: got %+v, %v; want fence %d", st, err, res.Fence)
	}
}
