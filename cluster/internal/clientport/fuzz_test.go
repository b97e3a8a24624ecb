package clientport

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/transport"
)

// FuzzSession sends arbitrary bytes to a session. All replies are well formed. The session ends
// when the client does, and leaves no waiter in the table.
func FuzzSession(f *testing.F) {
	for _, name := range nodetest.TranscriptNames() {
		var sent strings.Builder
		for line := range strings.Lines(nodetest.Transcript(name)) {
			if name, text, ok := strings.Cut(line, "> "); ok && len(name) == 1 {
				sent.WriteString(text)
			}
		}
		f.Add([]byte(sent.String()))
	}
	f.Add([]byte("proto 2\nuser U\nfence 1\nhostname h1\npid 4\nANCHOR\n\n"))
	f.Add([]byte("proto 2\nuser U\nlocks busy\nblock 1\nLOCK\nCANCEL\nLOCK\nUNLOCK\n"))
	cfg := &Config{Idle: time.Minute, WriteTimeout: time.Minute, Logger: hclog.NewNullLogger()}
	f.Fuzz(func(t *testing.T, in []byte) {
		n := nodetest.New(t)
		n.LockAs(t, "X", "busy")
		near, far := net.Pipe()
		cfg.Access = access.Open(access.Cluster{Submit: n.Submit}, cfg.Logger)
		over := make(chan struct{})
		go func() {
			defer close(over)
			newSession(t.Context(), far, n, cfg).serve()
		}()
		replies := make(chan error, 1)
		go func() {
			r := transport.NewReplyReader(near)
			for {
				if _, err := r.Next(); err != nil {
					replies <- err
					return
				}
			}
		}()
		near.Write(in) // fails if the session has ended already
		near.Close()
		select {
		case <-over:
		case <-time.After(10 * time.Second):
			t.Fatal("the session still runs 10 s after its client has gone")
		}
		if err := <-replies; errors.Is(err, transport.ErrReply) || errors.Is(err, io.ErrUnexpectedEOF) {
			t.Error(err)
		}
		if c := n.Counts(); c.Waits > 0 {
			t.Errorf("got %d waiters at the end, want none", c.Waits)
		}
	})
}
