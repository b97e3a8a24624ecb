package cluster

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/transport"
)

// spareLink returns a link that the node's router does not know, and that does not run.
func (n *Node) spareLink(id, addr string) *link {
	return newLink(nodeForLinks{n}, &n.router.rest, n.log, id, addr)
}

// TestRefusalsAreLoggedOnce connects a node to a server that refuses it. The node tries again
// every second. It logs a refusal only if the previous try had another result.
func TestRefusalsAreLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	n := unopened(t, Config{Logger: hclog.New(&hclog.LoggerOptions{Output: &log})})
	l := n.spareLink("", "")
	for _, reason := range []string{"too old", "too old", "", "too old", "removed", "removed"} {
		here, there := net.Pipe()
		go func() {
			_, _, _ = transport.ReadFrame(bufio.NewReader(there), nil, peerwire.MaxHello)
			_, _ = there.Write(transport.AppendFrame(nil, peerwire.FrameWelcome, mustJSON(peerwire.Welcome{Error: reason})))
			_, _ = io.Copy(io.Discard, there)
		}()
		if _, err := l.greet(here, bufio.NewReader(here)); (err != nil) != (reason != "") {
			t.Errorf("refused with %q: got error %v", reason, err)
		}
		here.Close()
	}
	if got := strings.Count(log.String(), "refuses this node"); got != 3 {
		t.Errorf("the refusal is logged %d times, want 3 times:\n%s", got, &log)
	}
}

// TestSilentServerIsNoticed connects a node to a server that hangs: its kernel still accepts what
// the node sends, but nothing comes back. The node's own pings must not keep the connection open.
func TestSilentServerIsNoticed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		l := s.leader().spareLink("", "")
		here, there := net.Pipe()
		defer there.Close()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		out := outbox.New(here)
		defer out.Close()
		go out.Run()
		go l.pingLoop(t.Context(), here, out)
		defer time.AfterFunc(10*pingTimeout, func() { here.Close() }).Stop()
		began := time.Now()
		if err := l.read(here, bufio.NewReader(here)); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != pingTimeout {
			t.Errorf("got %v after %v, want %v after %v", err, time.Since(began), os.ErrDeadlineExceeded, pingTimeout)
		}
	})
}
