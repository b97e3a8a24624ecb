package clientport

import (
	"bufio"
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/conn/tie"
)

// The ties may be lost before the leader has asked about them, so the grant itself must record them.
func TestAGrantRecordsTheTiesOfItsRequest(t *testing.T) {
	n := nodetest.New(t)
	_, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.Ties, cfg.HangupGrace = new(Ties), time.Second })
	secrets := map[string]tie.Secret{"tied": {1}, "untied": {2}}
	greetTie(t, addr, "ann", secrets["tied"], 0)
	for lock, secret := range secrets {
		var id [16]byte
		key := secret.Key()
		copy(id[:], key[:])
		conn := nodetest.DialTest(t, addr)
		fmt.Fprintf(conn, "proto 2\nuser desk_7_ann\nlocks %s\nrequest %x\nLOCK\n", lock, id)
		replies := bufio.NewScanner(conn)
		for replies.Scan() && replies.Text() != "" {
		}
	}
	table, err := n.Table(t.Context(), false)
	nodetest.Must(t, err)
	if len(table.Holds) != len(secrets) {
		t.Fatalf("got %d holds, want %d", len(table.Holds), len(secrets))
	}
	for _, h := range table.Holds {
		if h.HadTies() != (h.Locks[0] == "tied") {
			t.Errorf("the hold of %s had ties: %v", h.Locks[0], h.HadTies())
		}
	}
}
