package clientport

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

func TestANodeWithoutALeaderSendsAHolderAwayWithinItsNotice(t *testing.T) {
	for _, c := range []struct {
		name, request string
		stays, leaves time.Duration // without a leader
		needsPing     bool
	}{
		{"short notice", "notice 8\nLOCK", 2 * time.Second, 3 * time.Second, false},
		{"after a move", "LOCK\nfence 1\nnotice 8\nRENEW", 2 * time.Second, 3 * time.Second, false},
		{"long notice", "notice 600\nLOCK", 10 * time.Second, 11 * time.Second, true},
		{"no notice", "LOCK", 10 * time.Second, 11 * time.Second, true},
		{"failover", "notice 8\nfailover 30\nLOCK", 10 * time.Second, 11 * time.Second, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var leaderless atomic.Int64
			_, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) {
				cfg.Reachable, cfg.NoLeaderGrace = func() bool { return true }, 10*time.Second
				cfg.Leaderless = func() time.Duration { return time.Duration(leaderless.Load()) }
				cfg.OtherNodes = func() []string { return []string{"other:1751"} }
			})
			conn, err := net.Dial("tcp", addr.String())
			nodetest.Must(t, err)
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			replies := bufio.NewScanner(conn)
			expect := func(want string) {
				t.Helper()
				for replies.Scan() && replies.Text() != want {
					if word, _, _ := strings.Cut(replies.Text(), " "); word == "error" || word == "pong" || word == "moved" {
						break
					}
				}
				if replies.Text() != want {
					t.Fatalf("got %q, want %q", replies.Text(), want)
				}
			}
			leaderless.Store(int64(c.stays))
			fmt.Fprintf(conn, "proto 2\nuser ann\nlocks a\n%s\nPING\n", c.request)
			expect("pong")
			leaderless.Store(int64(c.leaves))
			if c.needsPing {
				fmt.Fprint(conn, "PING\n")
			}
			expect("moved other:1751")
		})
	}
}
