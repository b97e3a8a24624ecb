package gossip

import (
	"bufio"
	"bytes"
	"compress/lzw"
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// memberlist 0.6 panics on an empty message and on a short list of versions. It also allocates without a
// bound for a user message in a stream, and for a compressed message. So we read each message before it
// does. memberlist 0.7 has these checks, and makes this file needless. But it needs a go-metrics without
// the package compat, which raft and raft-boltdb import.

// These numbers are from net.go of memberlist.
const (
	pushPullMsg = 6
	compoundMsg = 7
	userMsg     = 8
	compressMsg = 9
	encryptMsg  = 10
	hasCrcMsg   = 12
	hasLabelMsg = 244

	versionCount = 6        // numbers in the field Vsn
	maxStream    = 20 << 20 // bytes
)

const (
	maxInflatedStream = 2 * maxStream
	maxInflatedPacket = 64 << 10 // in all its parts; a node compresses at most 1400 bytes into a packet
)

var errMalformed = errors.New("no node sends such a gossip message")

// NotifyAlive implements memberlist.AliveDelegate. With such a delegate, memberlist checks the length of
// the list of versions in an aliveMsg.
func (*Gossip) NotifyAlive(*memberlist.Node) error { return nil }

// shield is a Transport that keeps harmful messages from memberlist. It passes on those that memberlist
// refuses by itself, so that the log has the reason.
type shield struct {
	Transport
	ring   *memberlist.Keyring // nil without keys
	strict bool                // memberlist refuses plaintext

	packets chan *memberlist.Packet
	streams chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

func newShield(port Transport, conf *memberlist.Config) *shield {
	s := &shield{
		Transport: port, ring: conf.Keyring, strict: conf.Keyring != nil && conf.GossipVerifyIncoming,
		packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), closed: make(chan struct{}),
	}
	go s.passPackets()
	go s.passStreams()
	return s
}

func (s *shield) PacketCh() <-chan *memberlist.Packet { return s.packets }
func (s *shield) StreamCh() <-chan net.Conn           { return s.streams }

func (s *shield) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	conn, err := s.Transport.DialTimeout(addr, timeout)
	if err != nil {
		return nil, err
	}
	return &shieldedConn{Conn: conn, shield: s}, nil
}

// Shutdown ends the shield's goroutines last, because the port waits until they have taken its messages.
func (s *shield) Shutdown() error {
	defer s.closing.Do(func() { close(s.closed) })
	return s.Transport.Shutdown()
}

func (s *shield) passPackets() {
	for {
		select {
		case <-s.closed:
			return
		case p := <-s.Transport.PacketCh():
			if s.checkPacket(p.Buf) != nil {
				continue
			}
			select {
			case s.packets <- p:
			case <-s.closed:
			}
		}
	}
}

func (s *shield) passStreams() {
	for {
		select {
		case <-s.closed:
			return
		case conn := <-s.Transport.StreamCh():
			select {
			case s.streams <- &shieldedConn{Conn: conn, shield: s}:
			case <-s.closed:
				_ = conn.Close()
			}
		}
	}
}

// shieldedConn is a stream, which carries one message in each direction.
type shieldedConn struct {
	net.Conn
	shield *shield

	checked io.Reader // nil before the first Read
	err     error
}

func (c *shieldedConn) Read(b []byte) (int, error) {
	if c.checked == nil {
		var seen bytes.Buffer
		r := bufio.NewReader(c.Conn)
		c.err = c.shield.checkStream(io.TeeReader(io.LimitReader(r, maxInflatedStream), &seen))
		c.checked = &seen // and nothing that follows it
	}
	if c.err != nil {
		return 0, c.err
	}
	return c.checked.Read(b)
}

// checkStream reads a message, or as much of it as memberlist needs to refuse it.
func (s *shield) checkStream(r io.Reader) error {
	head := make([]byte, 5) // the kind; an encryptMsg goes on with its length
	_, err := io.ReadFull(r, head[:1])
	encrypted := head[0] == encryptMsg
	switch {
	case err != nil:
		return err
	case encrypted && s.ring == nil, !encrypted && s.strict:
		return nil
	case !encrypted:
		return checkMessage(io.MultiReader(bytes.NewReader(head[:1]), r), true)
	}
	_, err = io.ReadFull(r, head[1:])
	length := binary.BigEndian.Uint32(head[1:])
	if err != nil || length > maxStream {
		return err
	}
	sealed, err := io.ReadAll(io.LimitReader(r, int64(length)))
	if err != nil {
		return err
	}
	plain, opened := s.open(sealed, head)
	switch {
	case !opened:
		return nil
	case sealed[0] != encryptionVersion || len(plain) == 0:
		return errMalformed
	}
	return checkMessage(bytes.NewReader(plain), true)
}

// checkMessage reads the plaintext of a stream.
func checkMessage(r io.Reader, mayBeCompressed bool) error {
	kind := make([]byte, 1)
	_, err := io.ReadFull(r, kind)
	switch {
	case err != nil, kind[0] == userMsg, kind[0] == hasLabelMsg:
		return errMalformed
	case kind[0] == compressMsg && mayBeCompressed:
		b, err := inflate(r, maxInflatedStream)
		if err != nil {
			return err
		}
		return checkMessage(bytes.NewReader(b), false)
	case kind[0] == pushPullMsg:
		return checkState(r)
	}
	return decoder(r).Decode(&struct{}{}) // a ping, its answer, or an error
}

// checkState reads a pushPullMsg.
func checkState(r io.Reader) error {
	var header struct {
		Nodes, UserStateLen int
		Join                bool
	}
	d := decoder(r)
	err := d.Decode(&header)
	for i := 0; err == nil && i < header.Nodes; i++ {
		var node struct {
			Name        string
			Addr        []byte
			Port        uint16
			Meta        []byte
			Incarnation uint32
			State       int
			Vsn         []byte
		}
		err = d.Decode(&node)
		if err == nil && len(node.Vsn) < versionCount {
			err = errMalformed
		}
	}
	if err == nil {
		_, err = io.CopyN(io.Discard, r, int64(header.UserStateLen))
	}
	return err
}

func (s *shield) checkPacket(b []byte) error {
	plain, opened := s.open(b, nil)
	switch {
	case opened && b[0] != encryptionVersion:
		return errMalformed
	case opened:
		b = plain
	case s.strict:
		return nil
	}
	if len(b) >= 5 && b[0] == hasCrcMsg {
		b = b[5:]
	}
	return checkPart(b, new(maxInflatedPacket))
}

// checkPart checks a part of a packet. The parameter room says how many more bytes may be inflated.
func checkPart(b []byte, room *int) error {
	switch {
	case len(b) < 2:
	case b[0] == compressMsg:
		inner, err := inflate(bytes.NewReader(b[1:]), *room)
		if err != nil {
			return err
		}
		*room -= len(inner)
		return checkPart(inner, room)
	case b[0] == compoundMsg && len(b) >= 2+2*int(b[1]): // the number of parts, their lengths, and the parts
		lengths, rest := b[2:2+2*int(b[1])], b[2+2*int(b[1]):]
		for length := range slices.Chunk(lengths, 2) {
			n := min(int(binary.BigEndian.Uint16(length)), len(rest))
			err := checkPart(rest[:n], room)
			if err != nil {
				return err
			}
			rest = rest[n:]
		}
	}
	return nil
}

// open decrypts a message, which begins with the version of its encryption.
func (s *shield) open(sealed, header []byte) (plain []byte, opened bool) {
	if s.ring == nil || len(sealed) == 0 || sealed[0] > encryptionVersion {
		return nil, false
	}
	for _, key := range s.ring.GetKeys() {
		gcm, err := gcmOf(key)
		if err == nil {
			plain, err = gcm.Open(nil, nil, sealed[1:], header)
		}
		if err == nil {
			return plain, true
		}
	}
	return nil, false
}

func gcmOf(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// inflate reads the body of a compressMsg, and returns its contents if they have at most limit bytes.
func inflate(r io.Reader, limit int) ([]byte, error) {
	var c struct {
		Algo uint8
		Buf  []byte
	}
	err := decoder(r).Decode(&c)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(lzw.NewReader(bytes.NewReader(c.Buf), lzw.LSB, 8), int64(limit)+1))
	if err == nil && len(b) > limit {
		err = errMalformed
	}
	return b, err
}

func decoder(r io.Reader) *codec.Decoder { return codec.NewDecoder(r, &codec.MsgpackHandle{}) }
