package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peers"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file has the tests of the connections between whole nodes.

// slowConn delays its first writes by 3 s each, as an overloaded host does.
type slowConn struct {
	net.Conn
	left int
}

func (c *slowConn) Write(b []byte) (int, error) {
	if c.left > 0 {
		c.left--
		time.Sleep(3 * time.Second)
	}
	return c.Conn.Write(b)
}

// An agent that repeated slow handshakes would never connect. But it must not wait as long for a
// host that is silent, or it would be late when the network returns.
func TestSimulatedAgentFinishesASlowGreeting(t *testing.T) {
	for name, key := range map[string]string{"plain": "", "TLS": keystest.File(t, keys.Server, keys.New())} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 0)
				defer s.close()
				s.configure = func(cfg *Config) { cfg.Access.KeyFile = key }
				s.grow(1)
				s.leader()
				dials := make(chan time.Time, 100)
				s.configure = func(cfg *Config) {
					simAgent(cfg)
					cfg.Access.KeyFile = key
					dial := cfg.Dial
					cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
						if dials <- time.Now(); len(dials) == 1 {
							<-ctx.Done()
							return nil, ctx.Err()
						}
						conn, err := dial(ctx, addr)
						return &slowConn{Conn: conn, left: 2}, err
					}
				}
				agent := s.start("a1")
				time.Sleep(30 * time.Second)
				if _, err := agent.Status(t.Context(), "me", []string{"a"}); err != nil || len(dials) != 2 {
					t.Fatalf("got %v after %d connections, want an answer over the second", err, len(dials))
				}
				if first, second := <-dials, <-dials; second.Sub(first) > 3*time.Second {
					t.Errorf("the agent waited %v for a silent host, want at most 3 s", second.Sub(first))
				}
			})
		})
	}
}

// The port of a dying leader resets the connections that it has just accepted. That must not delay the
// election. And a port that resets all connections must not be dialled in a busy loop.
func TestSimulatedResetByADyingLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const firstPause = 50 * time.Millisecond // between two dials of a link
		s := newSim(t, 0)
		defer s.close()
		var resetsAll atomic.Bool
		var resets atomic.Int32
		var dying atomic.Value
		s.configure = func(cfg *Config) {
			dial := cfg.Dial
			var wasReset atomic.Bool
			cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if dying.Load() == addr && (!wasReset.Swap(true) || resetsAll.Load()) && resets.Add(1) < 1000 {
					return nil, syscall.ECONNRESET
				}
				return dial(ctx, addr)
			}
		}
		s.grow(3)
		s.leader()
		time.Sleep(10 * time.Second) // until every node is connected to every other
		addr, follower := s.leader().Name()+":1", s.follower()
		term := follower.server.raft.CurrentTerm()
		dying.Store(addr)
		s.net.Kill(addr)
		time.Sleep(firstPause - time.Millisecond)
		if follower.server.raft.CurrentTerm() == term {
			t.Errorf("no election within %v", firstPause)
		}
		resetsAll.Store(true)
		time.Sleep(10 * time.Second)
		if n := resets.Load(); n > 200 {
			t.Errorf("%d connections in 10 s, want at most 200", n)
		}
	})
}

// lateAgent delays its greeting and its pings, one delay for each. After the last, it hangs.
type lateAgent struct {
	uplink.Owner
	name   string
	ctx    context.Context
	delays []time.Duration
	hangs  chan struct{}
}

func (*lateAgent) Idle() bool { return false }

func (a *lateAgent) Hello() peerwire.Hello {
	a.PingState()
	return peerwire.Hello{Protocol: peerwire.Version, ID: a.name, Name: a.name, Agent: true, Format: schema.LatestFormat}
}

func (a *lateAgent) PingState() (schema.Incarnation, byte) {
	if len(a.delays) == 0 {
		life.Signal(a.hangs)
		<-a.ctx.Done()
		return 0, 0
	}
	_ = ctxtime.Sleep(a.ctx, a.delays[0])
	a.delays = a.delays[1:]
	return 0, 0
}

// watchingAgent is a lateAgent that watches the processes of one boot.
type watchingAgent struct {
	*lateAgent
	place liveness.Place
}

func (a watchingAgent) Hello() peerwire.Hello {
	h := a.lateAgent.Hello()
	h.Place = a.place
	return h
}

func TestSilentAgentVouchesForNobody(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const failover = 8 * time.Second
		s := newSim(t, 1)
		defer s.close()
		lead := s.leader()
		s.configure = simAgent
		node := s.start("a")
		// The agent vouches again after its first silence.
		delays := slices.Concat(make([]time.Duration, 8), []time.Duration{time.Second, 0, 9 * time.Second}, make([]time.Duration, 15))
		a := &lateAgent{Owner: nodeForLinks{node}, name: "late", ctx: t.Context(), delays: delays, hangs: make(chan struct{}, 1)}
		job := schema.Process{Host: "192.0.2.7", Boot: "boot/1", PID: 7}
		owner := watchingAgent{a, liveness.Place{Hosts: []string{job.Host}, Boot: job.Boot}}
		go uplink.New(owner, node.router.rest, node.log, "n1", s.addr("n1")).Run(t.Context())
		time.Sleep(2 * time.Second)
		stopped := schema.Acquire{Owner: "old", Locks: []string{"db"}, Process: job, Autounlock: true}
		stopped.Failover = schema.Millis(failover.Milliseconds())
		s.mustAcquire(lead, stopped, schema.Granted, func(schema.Event) {})
		isOverdue := func() (overdue bool) {
			lead.server.replica.View(func(m *fsm.View) { overdue = m.Hold(1).Contact > schema.ContactLate })
			return overdue
		}
		<-a.hangs
		time.Sleep(failover)
		if isOverdue() {
			t.Error("the job of a live agent has not got its failover time")
		}
		time.Sleep(peerwire.MaxSilence + time.Second)
		if connected := lead.server.peers.ByID("late") != nil; !isOverdue() || !connected {
			t.Errorf("the hold is overdue: %v, and the agent is connected: %v; want both", isOverdue(), connected)
		}
	})
}

func TestServerLearnsCommandsAndStatusOfAnotherNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		asks, other := s.leader(), s.follower()
		time.Sleep(10 * time.Second) // until every node is connected to every other
		own := schema.Process{PID: int32(os.Getpid()), Boot: pidprobe.Here()}
		earlier, elsewhere := own, own
		earlier.Start, elsewhere.Boot = 1, "another boot"
		list := []schema.Process{own, earlier, elsewhere}
		// All simulated nodes share a host, so Commands asks no other node. Send the query directly.
		remote, err := peerwire.Decoded[[]string](asks.server.peers.ByID(other.self.id).Query(t.Context(), peerwire.FrameCommandQuery, list, time.Second))
		must(t, err)
		for _, got := range [][]string{remote, asks.Commands(t.Context(), list)} {
			if len(got) != 3 || !strings.HasPrefix(got[0], os.Args[0]) || got[1]+got[2] != "" {
				t.Errorf("got %q, want only the command line of this test", got)
			}
		}
		if got, err := asks.ReportOf(t.Context(), other.Name()); err != nil || got.ID != other.self.id || len(got.Problems) > 0 {
			t.Errorf("got %+v, %v; want the status of %s, without problems", got, err, other.Name())
		}
		if _, err := asks.ReportOf(t.Context(), "n9"); err == nil {
			t.Error("got the status of a node that does not exist")
		}
	})
}

// admitsAll is a server that accepts every hello.
type admitsAll struct{ *server }

func (admitsAll) Admit(net.Conn, peerwire.Hello) peerwire.Welcome { return peerwire.Welcome{} }

// FuzzPeerFrames gives arbitrary frames to the two ends of a connection between nodes: a peer
// and a link (see doc.go). Each frame is accepted, or refused with peerwire.ErrGarbage. The table
// does not change.
func FuzzPeerFrames(f *testing.F) {
	ask := func(method byte, payload string) []byte {
		return append(append(binary.AppendUvarint(nil, 1), method), payload...)
	}
	f.Add(byte(peerwire.FramePing), binary.AppendUvarint(nil, 3))
	f.Add(byte(peerwire.FramePropose), schema.AppendProposal(nil, schema.Proposal{Ask: schema.Ask{Node: 1, Seq: 2}, Command: schema.Acquire{Owner: "amy", Locks: []string{"a"}}}))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskClaimStates, `[{"Ask":{"Node":1,"Seq":2}}]`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskStatus, `{"owner":"amy","locks":["a"]}`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskTable, "\x01"))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskDead, `{"Host":"h","PID":7}`))
	f.Add(byte(peerwire.FrameAsk), ask(peerwire.AskOwned, `{"hosts":["h"]}`))
	f.Add(byte(peerwire.FrameAsk), ask('?', ""))
	f.Add(byte(peerwire.FrameResults), peerwire.AppendAnswer(nil, schema.Ask{Node: 1, Seq: 2}, schema.Result{Code: schema.Granted, Fence: 4, Locks: []string{"a"}}))
	f.Add(byte(peerwire.FrameEvents), schema.AppendEvent(nil, schema.Event{Kind: schema.EventGranted, Ask: schema.Ask{Node: 1, Seq: 2}, Fence: 4, Locks: []string{"a"}}))
	f.Add(byte(peerwire.FrameLeader), []byte(`{"id":"n1","addr":"n1:1","term":4}`))
	f.Add(byte(peerwire.FrameQueryReply), []byte("\x01[7]"))
	f.Add(byte(peerwire.FrameCommandQuery), []byte("\x01[{\"PID\":1}]"))
	f.Add(byte(peerwire.FrameReportQuery), []byte("\x01{}"))
	f.Add(byte(peerwire.FrameMark), peerwire.Mark{Index: 9, Last: 7, Node: 1, LastOfNode: 8}.Append(nil))
	for _, watch := range []string{`0`, `{"start":{}}`, `{"id":1,"start":{"host":"h","pid":7}}`, `{"id":1,"report":{}}`} {
		f.Add(byte(peerwire.FrameWatch), []byte(watch))
	}
	f.Add(byte(peerwire.FrameAnchorQuery), []byte("\x01[7,8]"))
	f.Add(byte(peerwire.FrameReply), append(binary.AppendUvarint(nil, 1), peerwire.ReplyError, 'x'))
	for method := byte('A'); method <= 'z'; method++ {
		f.Add(byte(peerwire.FrameAsk), ask(method, "null"))
	}
	// Some answers read Raft's configuration and indexes.
	conf, store := raft.DefaultConfig(), raft.NewInmemStore()
	conf.LocalID, conf.LogOutput = "n", io.Discard
	_, trans := raft.NewInmemTransport("")
	follower, err := raft.NewRaft(conf, replica.New(replica.Hooks{}), store, store, raft.NewInmemSnapshotStore(), trans)
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() { _ = follower.Shutdown().Error() })
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Millisecond})
		n.server.raft, n.server.access = follower, new(access.Control)
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			r := bufio.NewReader(far)
			_, _ = uplink.SayHello(far, r, peerwire.Hello{})
			go func() { _, _ = io.Copy(io.Discard, r) }()
			_, _ = far.Write(transport.AppendFrame(nil, kind, b))
		}()
		l := uplink.New(nodeForLinks{n}, n.router.rest, n.log, "s", "s:1")
		for _, err := range []error{
			n.server.peers.Serve(t.Context(), admitsAll{n.server}, near, hclog.NewNullLogger()),
			nodeForLinks{n}.Handle(l, kind, bytes.Clone(b)),
		} {
			isAccepted := err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrClosedPipe)
			if !isAccepted && !errors.Is(err, peerwire.ErrGarbage) {
				t.Errorf("frame of kind %q: got error %v, want %v", kind, err, peerwire.ErrGarbage)
			}
		}
		n.life.Stop(ErrClosed)
		n.life.Wait()
		var c schema.Counts
		if n.server.replica.View(func(m *fsm.View) { c = m.Counts() }); c.Holds+c.Waits+c.Nodes > 0 {
			t.Errorf("the table has %+v, want it empty", c)
		}
	})
}

// TestLargestRequestListFitsAFrame encodes a full list of the largest possible requests.
func TestLargestRequestListFitsAFrame(t *testing.T) {
	list := make([]pending.ClaimState, claimBatch)
	for i := range list {
		list[i] = pending.ClaimState{Ask: schema.Ask{Node: ^schema.Incarnation(0), Seq: ^uint64(0)}, Owner: strings.Repeat("\x01", schema.MaxOwner)}
		for range schema.MaxLocks {
			list[i].Locks = append(list[i].Locks, strings.Repeat("<", schema.MaxName)) // JSON needs six bytes for each <
		}
	}
	if size := len(peerwire.MustJSON(list)); size > peerwire.MaxRequest {
		t.Errorf("the list has %d bytes, want at most %d", size, peerwire.MaxRequest)
	}
}

// TestStoppingNodeDoesNotAnswer checks that a node sends no answer if it stops while it handles
// another node's question. If it answered with an error, the asking node would pass the error
// on to its client, although another node could answer. Without an answer, the asking node
// tries the next leader when the connection ends.
func TestStoppingNodeDoesNotAnswer(t *testing.T) {
	for _, stops := range []bool{false, true} {
		srv := unopened(t, Config{NoLeaderGrace: time.Minute}).server
		srv.answers = map[byte]answerer{'x': func(context.Context, []byte) ([]byte, error) {
			if stops {
				srv.life.Stop(ErrClosed)
			}
			return nil, clientport.ErrClosed
		}}
		if b := srv.answer(new(peers.Peer), 1, 'x', nil); len(b) > 0 == stops {
			t.Errorf("the node stops: %v; got the answer %q", stops, b)
		}
	}
}

func TestRefusalOfALinkIsLoggedWithItsReason(t *testing.T) {
	var log bytes.Buffer
	n := unopened(t, Config{Name: "a", Logger: hclog.New(&hclog.LoggerOptions{Output: &log})})
	nodeForLinks{n}.Refused(peerwire.Welcome{Name: "b", Error: "too old"})
	if want := `refuses this node's connection: peer=b reason="too old"`; !strings.Contains(log.String(), want) {
		t.Errorf("got the log %q, want %q", &log, want)
	}
}
