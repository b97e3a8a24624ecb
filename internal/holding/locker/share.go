package locker

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

const (
	// maxUnshared is how many unshared connections the Lockers of this process may have together
	// to one target (a server with its TLS settings). Each further connection is a stream of one shared
	// connection. The limit does not apply if the server refuses streams, or if Options.Dial is set.
	maxUnshared = 4

	// unusedTime is how long the shared connection stays open without a stream.
	unusedTime = time.Second

	// askStreamsAgain is how long the client remembers that a server has refused streams. After
	// that it asks again, because the server may have been upgraded.
	askStreamsAgain = time.Minute
)

// target is a server with the TLS settings used for it. Lockers can share a connection only if they
// have the same target.
type target struct {
	at    endpoint
	tls   *tls.Config
	creds *keys.Credentials

	simulated *clienthost.Process
}

// sharing tracks the connections of this process to one target.
type sharing struct {
	unshared   int           // number of open unshared connections
	carrier    *streams.Conn // the shared connection, or nil
	carrierNet net.Conn      // the network connection that carrier runs on
	dialing    *sharedDial   // nil unless the shared connection is being dialed
	refused    time.Time     // when the server last refused streams; zero if it never did, or has accepted them since
}

// sharedDial is one attempt to open a shared connection. Callers of connect wait for done.
type sharedDial struct {
	done chan struct{}
	err  error
}

var sharings = struct {
	sync.Mutex
	at map[target]*sharing
}{at: make(map[target]*sharing)}

// errNoStreams is the result of sharedDial if the server cannot carry streams.
var errNoStreams = errors.New("the server does not know streams")

// connect opens a connection for the requests of a Locker. The result is either an unshared
// connection, or a stream of the connection that the Lockers of this process share.
func connect(ctx context.Context, at endpoint, o *Options) (*conn, error) {
	if o.Dial != nil {
		return dial(ctx, at, o)
	}
	t := target{at, o.TLS, o.creds, o.Simulated}
	for range 2 { // the second pass uses the shared connection that the first pass has opened
		sharings.Lock()
		s := sharings.at[t]
		if s == nil {
			s = &sharing{}
			sharings.at[t] = s
		}
		if s.unshared < maxUnshared || !s.refused.IsZero() && time.Since(s.refused) < askStreamsAgain {
			s.unshared++
			sharings.Unlock()
			c, err := dial(ctx, at, o)
			if err != nil {
				s.release(t)
				return nil, err
			}
			c.release = func() { s.release(t) }
			return c, nil
		}
		if st := s.open(); st != nil {
			sharings.Unlock()
			return newConn(st, at), nil
		}
		d := s.dialing
		if d == nil {
			d = &sharedDial{done: make(chan struct{})}
			s.dialing = d
			go s.dial(t, *o, d)
		}
		sharings.Unlock()
		select {
		case <-d.done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		if d.err != nil && !errors.Is(d.err, errNoStreams) {
			return nil, &againError{d.err}
		}
	}
	return nil, again("lock server %v: %w", at, errServerClosed)
}

// release notes that an unshared connection has ended.
func (s *sharing) release(t target) {
	sharings.Lock()
	defer sharings.Unlock()
	s.unshared--
	s.forget(t)
}

// forget removes s from sharings if s has no connections. The caller has locked sharings.
func (s *sharing) forget(t target) {
	if s.unshared == 0 && s.carrier == nil && s.dialing == nil && sharings.at[t] == s {
		delete(sharings.at, t)
	}
}

// open opens a stream of the shared connection, or returns nil if there is none that works. The
// caller has locked sharings.
func (s *sharing) open() *streams.Stream {
	if s.carrier == nil {
		return nil
	}
	st, err := s.carrier.Open()
	if err != nil {
		return nil
	}
	// Open no more streams on a connection that has gone silent. When the network recovers, a new
	// connection works sooner, because TCP retransmits on the old one with exponential backoff. The
	// existing streams stay open.
	if transport.Silence(s.carrierNet) > 2*serverProbe {
		_ = st.Close()
		s.carrier, s.carrierNet = nil, nil
		return nil
	}
	return st
}

// dial opens the shared connection, and serves it until it ends.
func (s *sharing) dial(t target, o Options, d *sharedDial) {
	ctx, cancel := context.WithTimeout(context.Background(), AnswerTime)
	defer cancel()
	nc, err := dialNet(ctx, t.at, &o)
	if err == nil {
		if err = askStreams(nc); err != nil {
			nc.Close()
			err = fmt.Errorf("lock server %v: %w", t.at, err)
		}
	}
	var c *streams.Conn
	if err == nil {
		// A write that times out ends the connection for all waiters. The waiters need the
		// connection to outlast a network failure, so a write may take as long as ClientSilence.
		c = streams.New(nc, streams.Config{Unused: unusedTime, WriteTimeout: transport.ClientSilence})
	}
	sharings.Lock()
	if d.err, s.dialing = err, nil; errors.Is(err, errNoStreams) {
		s.refused = time.Now()
	}
	if c != nil {
		s.carrier, s.carrierNet, s.refused = c, nc, time.Time{}
	}
	s.forget(t)
	sharings.Unlock()
	close(d.done)
	if c == nil {
		return
	}
	_ = c.Run() // the streams return the error
	sharings.Lock()
	defer sharings.Unlock()
	if s.carrier == c {
		s.carrier, s.carrierNet = nil, nil
	}
	s.forget(t)
}

// askStreams asks a server to multiplex streams over nc. If it cannot, the error is errNoStreams.
func askStreams(nc net.Conn) error {
	if err := nc.SetDeadline(time.Now().Add(AnswerTime)); err != nil {
		return err
	}
	if _, err := nc.Write([]byte("proto 2\nstreams\nVERSION\n\n")); err != nil {
		return err
	}
	r := transport.NewReplyReader(nc)
	for {
		reply, err := r.Next()
		switch {
		case err != nil:
			return err
		case reply.Kind == transport.ReplyStreams:
			return nc.SetDeadline(time.Time{})
		case reply.Kind == transport.ReplyVersion:
			return errNoStreams
		case reply.Kind == transport.ReplyStatus && reply.Status.Fault != nil: // the server is full or stopping
			return fromFault(reply.Status.Fault)
		}
	}
}
