package uplink

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/transport"
)

// agent is an Owner that counts what its link reports.
type agent struct {
	net              *pipenet.Net
	name             string
	refusals, deaths atomic.Int32
}

func (a *agent) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return a.net.Dial(ctx, a.name, addr)
}
func (*agent) HasOtherServer() bool                  { return false }
func (*agent) WatchSource() pidwatch.Source          { return nil }
func (*agent) LinkDown()                             {}
func (*agent) Hello() peerwire.Hello                 { return peerwire.Hello{} }
func (*agent) PingState() (schema.Incarnation, byte) { return 0, 0 }
func (*agent) Idle() bool                            { return false }
func (*agent) LinkUp(peerwire.Welcome)               {}
func (*agent) Handle(*Link, byte, []byte) error      { return nil }
func (a *agent) Refused(peerwire.Welcome)            { a.refusals.Add(1) }
func (a *agent) ServerDied(string)                   { a.deaths.Add(1) }

func newLink() (*Link, *agent) {
	a := &agent{net: pipenet.New(), name: "agent:1"}
	return New(a, NewRest(func() []*Link { return nil }), hclog.NewNullLogger(), "", "server:1"), a
}

// welcome answers a hello, and ignores all later frames.
func welcome(conn net.Conn, w peerwire.Welcome) {
	_, _, _ = transport.ReadFrame(bufio.NewReader(conn), nil, peerwire.MaxHello)
	_, _ = conn.Write(transport.AppendFrame(nil, peerwire.FrameWelcome, peerwire.MustJSON(w)))
	_, _ = io.Copy(io.Discard, conn)
}

// A refused link dials again every second, and its node logs each reported refusal.
func TestRefusalsAreReportedOnce(t *testing.T) {
	l, a := newLink()
	for _, reason := range []string{"too old", "too old", "", "too old", "removed", "removed"} {
		here, there := net.Pipe()
		go welcome(there, peerwire.Welcome{Error: reason})
		_, err := l.greet(here, bufio.NewReader(here))
		if (err != nil) != (reason != "") {
			t.Errorf("refused with %q: got error %v", reason, err)
		}
		here.Close()
	}
	if got := a.refusals.Load(); got != 3 {
		t.Errorf("the refusal is reported %d times, want 3 times", got)
	}
}

// The kernel of a server that hangs still accepts what the node sends. The node's own pings must not keep the connection open.
func TestSilentServerIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := newLink()
		here, there := net.Pipe()
		defer there.Close()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		out := outbox.New(here)
		defer out.Close()
		go out.Run()
		go l.pingLoop(t.Context(), here, out)
		defer time.AfterFunc(10*peerwire.PingTimeout, func() { here.Close() }).Stop()
		began := time.Now()
		err := l.read(here, bufio.NewReader(here))
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != peerwire.PingTimeout {
			t.Errorf("got %v after %v, want %v after %v", err, time.Since(began), os.ErrDeadlineExceeded, peerwire.PingTimeout)
		}
	})
}

func TestSilenceIsNoEvidenceOfAServersDeath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, a := newLink()
		ln, err := a.net.Listen("server:1")
		nodetest.Must(t, err)
		go func() {
			for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
				go welcome(conn, peerwire.Welcome{Name: "s1", Boot: "first"})
			}
		}()
		go l.Run(t.Context())
		time.Sleep(time.Minute)
		if n := a.deaths.Load(); n != 0 || l.NameIfDead() != "" {
			t.Errorf("a silent server was reported dead %d times", n)
		}
		a.net.Kill("server:1")
		time.Sleep(time.Minute)
		if a.deaths.Load() == 0 || l.NameIfDead() != "s1" {
			t.Error("a server whose port is closed does not count as dead")
		}
	})
}

func TestQuestionBeyondTheLimitOfAFrameIsNotSent(t *testing.T) {
	_, err := new(Link).Ask(t.Context(), peerwire.AskStatus, make([]byte, peerwire.MaxRequest))
	if err == nil || !strings.Contains(err.Error(), "too many for a message") {
		t.Errorf("got %v, want the limit", err)
	}
}

func FuzzFrames(f *testing.F) {
	f.Add(byte(peerwire.FramePong), []byte{1, 2, 3})
	f.Add(byte(peerwire.FrameReply), []byte{1, peerwire.ReplyError, 'x'})
	f.Add(byte(peerwire.FrameWatch), []byte(`{"id":1,"report":{}}`))
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		l, _ := newLink()
		err := l.handle(kind, b)
		if err != nil && !errors.Is(err, peerwire.ErrGarbage) {
			t.Errorf("frame of kind %q: got error %v, want %v", kind, err, peerwire.ErrGarbage)
		}
	})
}
