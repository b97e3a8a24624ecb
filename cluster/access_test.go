package cluster

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// keyedNode is a cluster of one server with a key.
type keyedNode struct {
	*Node
	t   *testing.T
	key keys.Key

	logMu sync.Mutex
	text  strings.Builder
}

func newKeyedNode(t *testing.T) *keyedNode {
	k := &keyedNode{t: t, key: keys.New()}
	k.Node = newFarm(t, 1, func(c *Config) {
		c.Access.KeyFile = keystest.File(t, keys.Server, k.key)
		c.Logger = hclog.New(&hclog.LoggerOptions{Output: &k.text, Mutex: &k.logMu})
	}).leader()
	return k
}

func (k *keyedNode) await(what string, ok func() bool) {
	k.t.Helper()
	testwait.Pace{Limit: time.Minute, Every: 10 * time.Millisecond}.Until(k.t, what, ok, k.logged)
}

func (k *keyedNode) logged() string {
	k.logMu.Lock()
	defer k.logMu.Unlock()
	return k.text.String()
}

// wantRefusal calls try, which must fail. The node must count the refusal, and log a line that
// contains text.
func (k *keyedNode) wantRefusal(name string, reason access.Reason, text string, try func() error) {
	k.t.Helper()
	counted, old := k.access.Refusals(reason), len(k.logged())
	if err := try(); err == nil {
		k.t.Errorf("%s: it has worked", name)
	}
	k.await(name+" to be counted and logged", func() bool {
		for line := range strings.Lines(k.logged()[old:]) {
			if strings.Contains(line, "refused: ") && strings.Contains(line, "from=127.0.0.1:") && strings.Contains(line, "reason="+string(reason)) && strings.Contains(line, text) {
				return k.access.Refusals(reason) > counted
			}
		}
		return false
	})
}

// The method as returns a dialer that uses the key of a role.
func (k *keyedNode) as(role keys.Role, key keys.Key) access.DialFunc {
	creds := keystest.Load(k.t, role, key)
	return func(ctx context.Context, addr string) (net.Conn, error) {
		raw, err := new(transport.Dialer).Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		conn, err := creds.Connect(ctx, raw, keys.Server)
		if err != nil {
			return nil, err
		}
		return conn, nil
	}
}

// raftAs returns a Raft transport that uses a dialer.
func (k *keyedNode) raftAs(dial access.DialFunc) *raftnet.Transport {
	tr := raftnet.New(raftnet.Config{
		Context: k.t.Context(), Log: hclog.NewNullLogger(), Listener: listenLocal(k.t), Dial: dial, First: headerRaft, ID: "stranger",
		Place: func(_ raft.ServerID, addr raft.ServerAddress) raft.ServerAddress { return addr },
	})
	k.t.Cleanup(func() { _ = tr.Close() })
	return tr
}

func listenLocal(t *testing.T) net.Listener {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln
}

// greetAs opens a link, and asks the question that method names. It returns an error if the
// server refuses the link or the question.
func (k *keyedNode) greetAs(dial access.DialFunc, agent bool, method byte) error {
	conn, err := dial(k.t.Context(), k.self.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	out := transport.AppendFrame([]byte{headerPeer}, peerwire.FrameHello, peerwire.MustJSON(peerwire.Hello{Protocol: peerwire.Version, ID: "stranger", Agent: agent, Format: 99}))
	out = transport.AppendFrame(out, peerwire.FrameAsk, append([]byte{1, method}, peerwire.MustJSON(peerwire.Invitation{Cluster: k.self.clusterID(), Expect: 1})...))
	if _, err := conn.Write(out); err != nil {
		return err
	}
	for r := bufio.NewReader(conn); ; {
		switch kind, b, err := transport.ReadFrame(r, nil, peerwire.MaxHello); {
		case err != nil:
			return err
		case kind == peerwire.FrameReply && b[1] == peerwire.ReplyOK:
			return nil
		case kind == peerwire.FrameReply:
			return errors.New(string(b[2:]))
		}
	}
}

func TestPeerPortRefusesStrangers(t *testing.T) {
	t.Parallel()
	k := newKeyedNode(t)
	id, addr, term := raft.ServerID(k.self.id), raft.ServerAddress(k.self.addr), k.server.raft.CurrentTerm()
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("stranger"), Addr: []byte("127.0.0.1:1")}
	vote := func(dial access.DialFunc) func() error {
		return func() error {
			return k.raftAs(dial).RequestVote(id, addr, &raft.RequestVoteRequest{RPCHeader: header, Term: term + 5, LeadershipTransfer: true}, &raft.RequestVoteResponse{})
		}
	}
	plain, agent := new(transport.Dialer).Dial, k.as(keys.Agent, k.key)
	withTLS := func(max uint16) access.DialFunc {
		return (&transport.Dialer{TLS: &tls.Config{InsecureSkipVerify: true, MaxVersion: max}}).Dial
	}
	if err := errors.Join(vote(k.as(keys.Server, k.key))(), k.greetAs(agent, true, peerwire.AskHealth), k.greetAs(k.as(keys.Server, k.key), false, peerwire.AskInvite)); err != nil {
		t.Fatalf("the right keys: %v", err)
	}
	k.wantRefusal("a vote without a key", access.Plaintext, "peer port", vote(plain))
	k.wantRefusal("a link without a key", access.Plaintext, "peer port", func() error { return k.greetAs(plain, true, peerwire.AskHealth) })
	k.wantRefusal("TLS without a certificate", access.Handshake, "no certificate", vote(withTLS(tls.VersionTLS13)))
	k.wantRefusal("TLS 1.2", access.Handshake, "unsupported versions", vote(withTLS(tls.VersionTLS12)))
	other := keys.New()
	k.wantRefusal("another cluster's key", access.Handshake, other.ID(), vote(k.as(keys.Server, other)))
	k.wantRefusal("a link with a client key", access.Handshake, "needs the role agent", func() error { return k.greetAs(k.as(keys.Client, k.key), true, peerwire.AskHealth) })
	k.wantRefusal("a vote with an agent key", access.WrongRole, "a agent (role agent, key "+k.key.ID(), vote(agent))
	k.wantRefusal("an entry with an agent key", access.WrongRole, "take part in Raft", func() error {
		return k.raftAs(agent).AppendEntries(id, addr, &raft.AppendEntriesRequest{RPCHeader: header, Term: term + 5, Entries: []*raft.Log{{Index: 1}}}, &raft.AppendEntriesResponse{})
	})
	k.wantRefusal("a server's link with an agent key", access.WrongRole, "connect as a server", func() error { return k.greetAs(agent, false, peerwire.AskHealth) })
	k.wantRefusal("an invitation with an agent key", access.WrongRole, "create a cluster", func() error { return k.greetAs(agent, true, peerwire.AskInvite) })
	if now := k.server.raft.CurrentTerm(); now != term {
		t.Errorf("the term has changed from %d to %d", term, now)
	}
}

// An attacker between two nodes answers that it knows no TLS. The node must still use only TLS.
func TestNodeDoesNotFallBackToPlaintext(t *testing.T) {
	t.Parallel()
	k, ln := newKeyedNode(t), listenLocal(t)
	first := make(chan byte, 10)
	go func() {
		defer close(first)
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			b := make([]byte, 64<<10)
			_, _ = conn.Read(b)
			first <- b[0]
			_, _ = conn.Write((&transport.Foreign{Protocol: "TLS"}).Answer(""))
			_, _ = io.Copy(io.Discard, conn)
			_ = conn.Close()
		}
	}()
	k.wantRefusal("a server without TLS", access.Handshake, "refuses TLS", func() error {
		conn, err := k.cfg.dialPeer(t.Context(), ln.Addr().String(), headerPeer)
		if err == nil {
			_ = conn.Close()
		}
		return err
	})
	_ = ln.Close()
	for b := range first {
		if b != transport.FirstOfTLS {
			t.Errorf("the node has begun a connection with %q", b)
		}
	}
}

// gossipAs joins the node's gossip as member m. secret is the gossip key; nil means plaintext.
func (k *keyedNode) gossipAs(m gossip.Member, secret []byte) error {
	conf := memberlist.DefaultLANConfig()
	conf.Name, conf.BindAddr, conf.BindPort, conf.SecretKey, conf.LogOutput = m.ID, "127.0.0.1", 0, secret, io.Discard
	conf.Delegate = fixedMeta{meta: peerwire.MustJSON(m)}
	list, err := memberlist.Create(conf)
	if err != nil {
		k.t.Fatal(err)
	}
	k.t.Cleanup(func() { _ = list.Shutdown() })
	_, err = list.Join([]string{k.cfg.Gossip})
	return err
}

// fixedMeta is a memberlist.Delegate that only describes its member.
type fixedMeta struct{ meta []byte }

func (f fixedMeta) NodeMeta(int) []byte { return f.meta }

func (fixedMeta) NotifyMsg([]byte) {}

func (fixedMeta) GetBroadcasts(int, int) [][]byte { return nil }

func (fixedMeta) LocalState(bool) []byte { return nil }

func (fixedMeta) MergeRemoteState([]byte, bool) {}

func TestGossipNeedsTheKeyAndProvesNoRole(t *testing.T) {
	t.Parallel()
	k := newKeyedNode(t)
	client, err := k.key.For(keys.Client)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(client.Line(), ".")
	secret, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	stranger := gossip.Member{ID: "stranger", Name: "stranger", Agent: true}
	k.wantRefusal("gossip without a key", access.Gossip, "not encrypted", func() error { return k.gossipAs(stranger, nil) })
	k.wantRefusal("gossip with a client's secret", access.Gossip, "could decrypt", func() error { return k.gossipAs(stranger, secret[:32]) })
	k.wantRefusal("gossip with another cluster's key", access.Gossip, "could decrypt", func() error { return k.gossipAs(stranger, keys.New().Gossip()) })
	k.wantRefusal("a datagram without a key", access.Gossip, "gossip", func() error {
		conn, err := net.Dial("udp", k.cfg.Gossip)
		if err == nil {
			_, _ = conn.Write(make([]byte, 100))
			err = errors.Join(errors.New("no answer"), conn.Close())
		}
		return err
	})
	agent := Config{Name: "a", Agent: true, Gossip: testenv.FreeAddress(t), Join: []string{k.cfg.Gossip}, Logger: hclog.NewNullLogger()}
	agent.Access.KeyFile = keystest.File(t, keys.Client, k.key)
	if _, err := Open(t.Context(), agent); !errors.Is(err, ErrAccess) {
		t.Errorf("an agent with a client key: got %v, want %v", err, ErrAccess)
	}

	// The owner of an agent key announces two servers: one at a port of its own, and one at
	// the real server's port.
	ln, creds := listenLocal(t), keystest.Load(t, keys.Agent, k.key)
	go func() {
		for {
			raw, err := ln.Accept()
			if err != nil {
				return
			}
			if conn, err := creds.Accept(t.Context(), raw, keys.None); err == nil {
				fmt.Fprintf(conn, "own %s\n", ln.Addr())
				_ = conn.Close()
			}
		}
	}()
	announce := func(id, addr string) func() error {
		return func() error {
			if err := k.gossipAs(gossip.Member{ID: id, Name: id, Addr: addr, Keys: k.key.ID()}, k.key.Gossip()); err != nil {
				t.Errorf("gossip with an agent key: %v", err)
			}
			return errors.New("the refusal comes later")
		}
	}
	k.wantRefusal("a server with an agent key", access.Handshake, "needs the role server", announce("own", ln.Addr().String()))
	k.wantRefusal("a server at another one's address", access.Gossip, "another id or address", announce("borrowed", k.self.addr))
	if members, _ := k.Members(t.Context()); len(members) != 1 || len(k.role.servers()) != 1 || len(k.server.raftServers()) != 1 {
		t.Errorf("got the members %+v and the servers %v, want only the real server", members, k.role.servers())
	}
}
