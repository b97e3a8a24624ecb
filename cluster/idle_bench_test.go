package cluster

import (
	"bytes"
	"compress/lzw"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/test/testenv"
	programs "github.com/lockerd/lockerd/systest/farm"
)

// This file has the measurement of what an idle farm costs.

// BenchmarkIdleFarm measures the processor time that a lockerd spends on 5,000 idle agents. It
// fails above 5 % of a core. The agents are real nodes of this package, except in gossip:
// there, fakeMembers answers for them.
func BenchmarkIdleFarm(b *testing.B) {
	const (
		agents  = 5000
		span    = 30 * time.Second // the time that is measured
		percent = 5                // of a core: the limit in bench/figures.md
	)
	files := syscall.Rlimit{Cur: 4 * agents, Max: 4 * agents}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		b.Skipf("this benchmark needs %d open files: %v", files.Cur, err)
	}
	lockerd := testenv.Program(b, "lockerd")
	f, err := programs.New(b.Context(), programs.Options{Binary: lockerd, Files: files.Cur})
	if err != nil {
		b.Fatal(err)
	}
	defer f.Close()
	server := f.Nodes[0]
	var st api.Status
	ask(b, server, "/v1/status", &st)

	gossipers := newFakeMembers(b, server.Gossip())
	for i := range agents {
		n, err := Open(b.Context(), Config{
			Name: fmt.Sprintf("agent%d", i), Agent: true, Version: "test", PidstatPort: -1, Logger: testLogger("agent"),
			Servers: []Server{{ID: st.ID, Addr: server.Peer()}},
		})
		if err != nil {
			b.Fatal(err)
		}
		defer n.Close(context.Background())
		gossipers.join(gossip.Member{ID: n.self.id, Name: n.cfg.Name, Cluster: st.Cluster, Host: n.self.host, Agent: true, Version: "test"})
	}
	until := time.Now().Add(5 * time.Minute)
	for {
		var members []api.Member
		ask(b, server, "/v1/members", &members)
		ask(b, server, "/v1/status", &st)
		if len(members) > agents && st.Counts.Nodes > agents {
			break
		}
		if time.Now().After(until) {
			b.Fatalf("after 5 minutes: %d members and %d nodes in the table, want more than %d of each", len(members), st.Counts.Nodes, agents)
		}
		time.Sleep(time.Second)
	}
	time.Sleep(2 * peerwire.RestInterval)
	for b.Loop() {
		from := processorTime(b, server.PID())
		time.Sleep(span)
		used := 100 * float64(processorTime(b, server.PID())-from) / float64(span)
		b.ReportMetric(used, "%core")
		if used > percent {
			b.Errorf("%d idle agents cost %.1f %% of a core, want at most %d %%", agents, used, percent)
		}
	}
}

// ask gets JSON from a node, and decodes it.
func ask(b *testing.B, n *programs.Node, path string, into any) {
	b.Helper()
	resp, err := http.Get("http://" + n.HTTP() + path)
	if err == nil {
		defer resp.Body.Close()
		err = json.NewDecoder(resp.Body).Decode(into)
	}
	if err != nil {
		b.Fatalf("get %s: %v", path, err)
	}
}

// processorTime returns the processor time that a process has used: utime and stime of
// proc_pid_stat(5), which are in hundredths of a second.
func processorTime(b *testing.B, pid int) (t time.Duration) {
	b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		b.Fatal(err)
	}
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	for _, f := range fields[11:13] {
		ticks, err := strconv.Atoi(f)
		if err != nil {
			b.Fatal(err)
		}
		t += time.Duration(ticks) * 10 * time.Millisecond
	}
	return t
}

// Types of memberlist messages, which are the first byte of a message. See net.go of
// memberlist.
const (
	gossipPing     = 0
	gossipAck      = 2
	gossipAlive    = 4
	gossipCompound = 7
	gossipCompress = 9
	gossipCRC      = 12
)

// fakeMembers are many gossip members at one address. They answer pings, and do nothing else.
// A real memberlist has an entry for every member. If each of 5,000 agents had a real
// memberlist, there would be 25 million entries.
type fakeMembers struct {
	b    *testing.B
	conn *net.UDPConn
	to   *net.UDPAddr
}

func newFakeMembers(b *testing.B, server string) *fakeMembers {
	b.Helper()
	to, err := net.ResolveUDPAddr("udp", server)
	if err != nil {
		b.Fatal(err)
	}
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: to.IP})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = conn.Close() })
	c := &fakeMembers{b, conn, to}
	go func() {
		buf := make([]byte, 1<<16)
		for {
			n, from, err := conn.ReadFromUDP(buf)
			if err != nil {
				return
			}
			c.answer(buf[:n], from)
		}
	}()
	return c
}

// join announces a member to the server.
func (c *fakeMembers) join(m gossip.Member) {
	at := c.conn.LocalAddr().(*net.UDPAddr)
	c.send(c.to, gossipAlive, map[string]any{
		"Incarnation": 1, "Node": m.ID, "Addr": []byte(at.IP.To4()), "Port": at.Port, "Meta": peerwire.MustJSON(m),
		"Vsn": []byte{memberlist.ProtocolVersionMin, memberlist.ProtocolVersionMax, memberlist.ProtocolVersion2Compatible, 0, 0, 0},
	})
}

func (c *fakeMembers) send(to *net.UDPAddr, kind byte, message any) {
	buf := bytes.NewBuffer([]byte{kind})
	if err := codec.NewEncoder(buf, &codec.MsgpackHandle{}).Encode(message); err != nil {
		c.b.Error(err)
	}
	_, _ = c.conn.WriteToUDP(buf.Bytes(), to) // an error counts as a lost packet
}

func (c *fakeMembers) answer(b []byte, from *net.UDPAddr) {
	if len(b) == 0 {
		return
	}
	kind, b := b[0], b[1:]
	decode := func(into any) bool { return codec.NewDecoderBytes(b, &codec.MsgpackHandle{}).Decode(into) == nil }
	switch kind {
	case gossipCRC:
		c.answer(b[4:], from)
	case gossipCompress:
		var packed struct{ Buf []byte }
		if decode(&packed) {
			if b, err := io.ReadAll(lzw.NewReader(bytes.NewReader(packed.Buf), lzw.LSB, 8)); err == nil {
				c.answer(b, from)
			}
		}
	case gossipCompound:
		sizes, rest := b[1:1+2*int(b[0])], b[1+2*int(b[0]):]
		for ; len(sizes) > 0; sizes = sizes[2:] {
			size := binary.BigEndian.Uint16(sizes)
			c.answer(rest[:size], from)
			rest = rest[size:]
		}
	case gossipPing:
		var ping struct{ SeqNo uint32 }
		if decode(&ping) {
			c.send(from, gossipAck, map[string]any{"SeqNo": ping.SeqNo})
		}
	}
}
