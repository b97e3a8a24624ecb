package raftnet

import (
	"bytes"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

func TestLinesAboutLostPeersAreLoggedAtDebugLevel(t *testing.T) {
	for msg, lowered := range map[string]bool{
		"failed to heartbeat to":                           true,
		"failed to appendEntries to":                       true,
		"failed to contact":                                true,
		"failed to contact quorum of nodes, stepping down": false,
	} {
		var out bytes.Buffer
		log := Logger{hclog.New(&hclog.LoggerOptions{Output: &out, Level: hclog.Debug})}
		for level, write := range map[string]func(string, ...any){"[ERROR]": log.Error, "[WARN]": log.Warn, "[INFO]": log.Info} {
			if lowered {
				level = "[DEBUG]"
			}
			out.Reset()
			write(msg, "peer", "n2")
			if got := out.String(); !strings.Contains(got, level) || !strings.Contains(got, msg+": peer=n2") {
				t.Errorf("got %q, want %q at %s", got, msg, level)
			}
		}
	}
}

// A new version of Raft may change the words of a message. The filter would then miss it.
func TestRaftStillHasTheLoweredMessages(t *testing.T) {
	t.Parallel()
	source := nodetest.Source(t, "github.com/hashicorp/raft")
	for msg := range aboutPeers {
		if !strings.Contains(source, strconv.Quote(msg)) {
			t.Errorf("Raft has no message %q: update aboutPeers", msg)
		}
	}
}
