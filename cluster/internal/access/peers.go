package access

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

// DialFunc connects to the peer port of another node.
type DialFunc func(ctx context.Context, addr string) (net.Conn, error)

// Dialer returns a function that calls dial, and then makes the other node prove that it is a
// server. With Config.Insecure, it connects again without TLS if the handshake fails.
func (a *Control) Dialer(dial DialFunc) DialFunc {
	if a.creds == nil {
		return dial
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		raw, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		conn, err := a.creds.Connect(ctx, raw, keys.Server)
		switch {
		case err == nil:
			return conn, nil
		case a.cfg.Insecure && ctx.Err() == nil:
			return dial(ctx, addr)
		case keys.Refused(err):
			return nil, a.Refuse(At(addr), Handshake, "answer as a server", "%v", err)
		}
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}
}

// MustBeServer returns an error if a connection to the peer port uses TLS and its role is not
// server. A plaintext connection passes, because the port accepts plaintext only if this node does
// not check other nodes at all (see [Control.Strict]).
func (a *Control) MustBeServer(conn net.Conn, what string) error {
	if s := secured(conn); s == nil || s.Peer().Role == keys.Server {
		return nil
	}
	return a.Refuse(CallerOf(conn), WrongRole, what, "only servers may do this, and a server needs the server key")
}

// OnlyServers returns a listener that closes the connections that MustBeServer refuses.
func (a *Control) OnlyServers(ln net.Listener, what string) net.Listener {
	return listener{ln, func(conn net.Conn) net.Conn {
		if a.MustBeServer(conn, what) != nil {
			_ = conn.Close() // if it fails, the connection has ended
			return nil
		}
		return conn
	}}
}

// proofTime is the timeout of [Control.Prove], and of each write in [ServeProofs].
const proofTime = 2 * time.Second

// proof returns the line with which a server confirms its id and address.
func proof(id, addr string) string { return id + " " + addr + "\n" }

// ServeProofs writes this server's id and advertised address to each connection that ln accepts,
// until ln is closed. One goroutine is enough: the line fits into the socket's buffer, so the write
// does not block.
func ServeProofs(ln net.Listener, id, addr string) {
	for {
		conn, err := ln.Accept()
		if err != nil {
			return
		}
		// After an error, the other node asks again.
		_ = conn.SetWriteDeadline(time.Now().Add(proofTime))
		_, _ = io.WriteString(conn, proof(id, addr))
		_ = conn.Close()
	}
}

// Prove verifies the id and the address that gossip has announced for a server. Gossip alone cannot
// be trusted: agents have the gossip key too, so they could forge an announcement. The function
// dial must verify that the other end is a server, and must connect to that server's [ServeProofs].
//
// The proof includes the address. Otherwise an agent could announce its own address for a server,
// forward all traffic to the real server, and cut that server off later.
func (a *Control) Prove(ctx context.Context, dial DialFunc, id, addr string) error {
	want := proof(id, addr)
	got, err := readProof(ctx, dial, addr, len(want))
	switch {
	case string(got) == want:
		return nil
	case err != nil:
		return err
	case len(got) == 0:
		return io.ErrUnexpectedEOF
	}
	return a.Refuse(At(addr), Gossip, "announce a server", "gossip says that the server %s is at this address, but the server there has another id or address", id)
}

// maxProof is more than the size of any proof, in bytes.
const maxProof = 1024

// ServerAt returns the id of the server that answers at an address. dial is as for [Control.Prove].
func ServerAt(ctx context.Context, dial DialFunc, addr string) (string, error) {
	got, err := readProof(ctx, dial, addr, maxProof)
	words := strings.Fields(string(got))
	if len(words) != 2 || string(got) != proof(words[0], words[1]) {
		return "", cmp.Or(err, io.ErrUnexpectedEOF)
	}
	return words[0], nil
}

// readProof returns at most limit bytes from the [ServeProofs] at an address.
func readProof(ctx context.Context, dial DialFunc, addr string, limit int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, proofTime)
	defer cancel()
	conn, err := dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	return io.ReadAll(io.LimitReader(conn, int64(limit)))
}
