package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestForgetWarnsOfPendingWrites(t *testing.T) {
	for cause, want := range map[string]bool{"writes to /nfs": true, "sudo": false} {
		var out bytes.Buffer
		p := &program{out: &getopt.Output{Writer: &out}}
		holds := []api.Hold{{Locks: []string{"db"}, Host: "w1", Pinned: true, PinnedBy: cause, PinKind: "process"}}
		if want {
			holds[0].PinKind, holds[0].Writes = "writes", &api.Writes{Kind: "seen", Path: "/nfs"}
		}
		p.printForgotten(api.Locks{Holds: holds}, api.ForgetRequest{Host: "w1", DryRun: true})
		if strings.Contains(out.String(), "db: if w1 returns, its pending writes") != want {
			t.Errorf("for a hold that is pinned by %s, forget says:\n%s", cause, &out)
		}
	}
}
