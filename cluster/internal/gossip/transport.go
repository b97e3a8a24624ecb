package gossip

import (
	"bytes"
	"net"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// Transport is a gossip port. memberlist.NetTransport implements it.
type Transport interface {
	memberlist.Transport

	// IngestPacket reads conn to its end, and passes the bytes to memberlist as a received packet.
	IngestPacket(conn net.Conn, from net.Addr, now time.Time, closeConn bool) error
}

// Network replaces the host's sockets, resolver and interfaces in simulations.
type Network interface {
	Listen() Transport
	Lookup(host string) ([]net.IP, error)
	Addresses() []net.IP
}

// portTries is how often listen lets the kernel choose a port. Its TCP port may be in use for UDP.
const portTries = 10

// listen opens the gossip port, and stores the port's number in g.conf.
func (g *Gossip) listen() (Transport, error) {
	if g.Network != nil {
		return g.Network.Listen(), nil
	}
	c := &memberlist.NetTransportConfig{BindAddrs: []string{g.conf.BindAddr}, BindPort: g.conf.BindPort, Logger: g.conf.Logger}
	for try := 1; ; try++ {
		t, err := memberlist.NewNetTransport(c)
		if err == nil {
			g.conf.BindPort, g.conf.AdvertisePort = t.GetAutoBindPort(), t.GetAutoBindPort()
			return t, nil
		}
		if c.BindPort != 0 || try == portTries {
			return nil, err
		}
	}
}

// memberlist has no call that changes the state of another member. So a node that knows better sends
// its own memberlist a message of the gossip protocol. These numbers are part of that protocol; see
// net.go and security.go of memberlist.
const (
	suspectMsg = 3
	aliveMsg   = 4
	deadMsg    = 5

	encryptionVersion = 1 // this byte, the nonce, and AES-GCM without padding
)

// news has the fields of memberlist's messages suspect, alive and dead.
type news struct {
	Incarnation uint32
	Node        string
	From        string `codec:",omitempty"` // in a deadMsg, From == Node means that the member has left
	Addr        []byte `codec:",omitempty"`
	Port        uint16 `codec:",omitempty"`
	Meta        []byte `codec:",omitempty"`
	Vsn         []byte `codec:",omitempty"`
}

// highIncarnation returns a value for news.Incarnation. memberlist ignores news whose number is below
// the member's, and does not reveal that number. Members count from 1, and refute wrong news with the
// next higher number, so the Unix time is nearly always high enough. If it is not, memberlist's own
// probes still come to the same result later.
func highIncarnation() uint32 { return uint32(time.Now().Unix()) }

// ingest passes news to this node's memberlist, which handles it a moment later, and spreads it.
func (g *Gossip) ingest(kind byte, n news) {
	g.replacing.Lock()
	defer g.replacing.Unlock()
	if g.stopped {
		return // IngestPacket would block for ever
	}
	b, err := packet(kind, n, g.conf.Keyring)
	if err == nil {
		err = g.port.IngestPacket(packetConn{r: bytes.NewReader(b)}, &net.UDPAddr{}, time.Now(), false)
	}
	if err != nil {
		g.log.Warn("cannot update a member", "id", n.Node, "error", err)
	}
}

// packet encodes a message, and encrypts it unless ring is nil.
func packet(kind byte, n news, ring *memberlist.Keyring) ([]byte, error) {
	buf := bytes.NewBuffer([]byte{kind})
	if err := codec.NewEncoder(buf, &codec.MsgpackHandle{}).Encode(n); err != nil || ring == nil {
		return buf.Bytes(), err
	}
	gcm, err := gcmOf(ring.GetPrimaryKey())
	if err != nil {
		return nil, err
	}
	return gcm.Seal([]byte{encryptionVersion}, nil, buf.Bytes(), nil), nil
}

// packetConn is a packet for IngestPacket, which only reads from its net.Conn.
type packetConn struct {
	net.Conn
	r *bytes.Reader
}

func (c packetConn) Read(b []byte) (int, error) { return c.r.Read(b) }
