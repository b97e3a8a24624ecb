package clientport

import (
	"bufio"
	"io"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

func TestRunThatGivesUpHasFailedHoweverFarItsRequestHasCome(t *testing.T) {
	const run, timedOut = "proto 2\nuser U\nlogin ann\nreports 1\nlocks a\nblock 1\n", "exit none 75\nCANCEL\n"
	for name, c := range map[string]struct {
		request             string
		busy, stalls, fails bool
	}{
		"queued":                 {request: run + "wait 100\nLOCK\n" + timedOut, busy: true, fails: true},
		"granted":                {request: run + "wait 100\nLOCK\n" + timedOut, fails: true},
		"unanswered":             {request: run + "wait 100\nLOCK\n" + timedOut, stalls: true, fails: true},
		"by the server's timer":  {request: run + "wait 0.1\nLOCK\n", busy: true, fails: true},
		"ended before its limit": {request: run + "wait 0.9\nLOCK\nCANCEL\n", busy: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := nodetest.New(t)
			if c.busy {
				n.LockAs(t, "bob", "a")
			}
			if c.stalls {
				n.Stall = make(chan struct{})
			}
			_, addr := startTestServer(t, n, "tcp", nil)
			conn := nodetest.DialTest(t, addr)
			io.WriteString(conn, c.request)
			lines := bufio.NewScanner(conn)
			for lines.Scan() && !strings.HasPrefix(lines.Text(), "error ") {
			}
			results := n.Results("a")
			failed := len(results) == 1 && results[0].Failures == 1 && results[0].User == "ann"
			if failed != c.fails || len(results) > 1 {
				t.Errorf("after %q: got %d results, failed: %v; want failed: %v", lines.Text(), len(results), failed, c.fails)
			}
		})
	}
}
