package locker

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// tunnel is a connection without deadlines.
type tunnel struct{ net.Conn }

func (tunnel) SetReadDeadline(time.Time) error { return errors.ErrUnsupported }

func TestInterruptedReadLosesNoPartOfAReply(t *testing.T) {
	for name, open := range map[string]func(net.Conn) *conn{
		"with deadlines": func(nc net.Conn) *conn { return newConn(nc, endpoint{}) },
		"without deadlines": func(nc net.Conn) *conn {
			c, _ := dial(context.Background(), endpoint{}, &Options{Dial: func(context.Context) (net.Conn, error) { return tunnel{nc}, nil }})
			return c
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				ours, server := net.Pipe()
				c := open(ours)
				defer c.close()
				go func() {
					defer server.Close()
					_, _ = io.WriteString(server, "owner ann\nloc")
					time.Sleep(time.Minute)
					_, _ = io.WriteString(server, "ked 1\n\n")
				}()
				_, err := c.next(t.Context(), time.Now().Add(time.Second))
				if !errors.Is(err, errSilent) {
					t.Errorf("at the deadline: %v", err)
				}
				ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, ErrTimeout)
				defer cancel()
				_, err = c.next(ctx, time.Time{})
				if !errors.Is(err, ErrTimeout) {
					t.Errorf("at the end of the context: %v", err)
				}
				r, err := c.next(t.Context(), time.Time{})
				if err != nil || r.Kind != transport.ReplyStatus || r.Status.Owner != "ann" || !r.Status.Locked {
					t.Errorf("got %+v, %v", r, err)
				}
				_, err = c.next(t.Context(), time.Time{})
				if !errors.Is(err, errServerClosed) {
					t.Errorf("at the end: %v", err)
				}
			})
		})
	}
}

// timedOut is a stream whose carrier has ended at a deadline of its own.
type timedOut struct {
	net.Conn
	t     *testing.T
	reads int
}

func (*timedOut) SetReadDeadline(time.Time) error { return nil }

func (c *timedOut) Read([]byte) (int, error) {
	c.reads++
	if c.reads > 1 {
		c.t.Fatal("the client reads a failed connection again")
	}
	return 0, os.ErrDeadlineExceeded
}

func TestForeignDeadlineEndsTheConnection(t *testing.T) {
	_, err := newConn(&timedOut{t: t}, endpoint{}).next(t.Context(), time.Now().Add(time.Hour))
	if !errors.Is(err, errAgain) || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}
