package gossip

import (
	"bytes"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

func TestLostServerIsLoggedOnceAndByName(t *testing.T) {
	var log bytes.Buffer
	g := unconnected(Config{ID: "a"})
	g.log = hclog.New(&hclog.LoggerOptions{Output: &log})
	peer := Member{ID: "b", Name: "n2", Addr: "127.0.0.2:1753"}
	g.admit(peer)
	for range 2 {
		g.NotifyLeave(&memberlist.Node{Name: peer.ID})
	}
	for range 2 {
		g.admit(peer)
	}
	lines := strings.Split(strings.TrimSpace(log.String()), "\n")
	if len(lines) != 2 || !strings.Contains(lines[0], "does not answer any more: name=n2") || !strings.Contains(lines[1], "answers again: name=n2") {
		t.Errorf("logged %q, want one line for the loss of n2, and one for its return", lines)
	}
}

func TestRepeatedMemberlistLinesAreLowered(t *testing.T) {
	var out bytes.Buffer
	log := &memberlistLog{out: &out, debug: hclog.NewNullLogger()}
	for _, c := range []struct {
		line  string
		shown bool
	}{
		{"[INFO] memberlist: Suspect b has failed, no acks received", false},
		{"[INFO] memberlist: Marking b as failed, suspect timeout reached (0 peer confirmations)", false},
		{"[ERR] memberlist: Failed fallback TCP ping: timeout 1s: i/o timeout", false},
		{"[ERR] memberlist: Push/Pull with b failed: connection refused", false},
		{"[WARN] memberlist: failed to resolve n2:1754: no such host", true},
		{"[WARN] memberlist: failed to resolve n2:1754: i/o timeout", false},
		{"[WARN] memberlist: failed to resolve n3:1754: no such host", true},
		{"[ERR] memberlist: Error accepting TCP connection: too many open files", true},
	} {
		out.Reset()
		if _, err := log.Write([]byte(c.line + "\n")); err != nil || (out.Len() > 0) != c.shown {
			t.Errorf("%q: got %q, %v; want shown = %v", c.line, &out, err, c.shown)
		}
	}
}

// A new version of memberlist may reword a log line, and memberlistLog would then no longer
// recognise it.
func TestMemberlistStillHasTheLoweredLines(t *testing.T) {
	t.Parallel()
	source := nodetest.Source(t, "github.com/hashicorp/memberlist")
	for _, part := range routineLines {
		if !strings.Contains(source, "memberlist: "+part) {
			t.Errorf("memberlist logs no line with %q: update routineLines", part)
		}
	}
}
