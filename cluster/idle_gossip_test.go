package cluster

import (
	"bytes"
	"compress/lzw"
	"encoding/binary"
	"io"
	"net"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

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
