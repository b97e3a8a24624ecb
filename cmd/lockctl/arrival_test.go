package main

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestDrainTellsTheFateOfASavedJob(t *testing.T) {
	saved := api.Record{Kind: api.RecordHold, Fence: 5, Ended: 1, Moved: true, Continues: true}
	refused := api.Record{Status: new(71)}
	restoring := []api.Hold{{Host: "w3", Movable: true}}
	for name, c := range map[string]struct {
		holds   []api.Hold
		waiters []api.Waiter
		next    api.Record // a hold on w2 that has ended
		waited  time.Duration
		want    string
		failed  bool
	}{
		"only the drained host waits": {waiters: []api.Waiter{{Away: true}}, want: "no other host waits"},
		"another job has the lock":    {holds: []api.Hold{{}}, waiters: []api.Waiter{{Host: "w3"}}, want: "its turn on w3"},
		"a slow restore":              {holds: restoring, waited: time.Minute},
		"an endless restore":          {holds: restoring, waited: time.Hour, want: "not reported", failed: true},
		"continued":                   {holds: []api.Hold{{Host: "w3", Movable: true, Continues: true}}, next: refused, want: "continued on w3"},
		"the job's own status":        {next: api.Record{Continues: true, Status: new(71)}, want: "continued on w2"},
		"another program's status":    {next: api.Record{Command: "other", Status: new(71)}, want: "no other host waits"},
		"refused":                     {next: refused, want: "w2 has refused", failed: true},
		"a third host tries":          {next: refused, holds: restoring},
		"an obstacle may pass":        {next: api.Record{NotRun: true}},
		"an obstacle stays":           {next: api.Record{NotRun: true}, waited: time.Minute, want: "w2 cannot restore", failed: true},
		"the next host dies":          {next: api.Record{Failed: true}, want: "without a status", failed: true},
		"started anew":                {holds: []api.Hold{{Movable: true, Anew: true}}, want: "from the beginning", failed: true},
	} {
		c.next.Kind, c.next.Fence, c.next.Host, c.next.Ended = api.RecordHold, 6, "w2", 2
		got, failed := (&arrival{run: saved}).fate(api.Locks{Holds: c.holds, Waiters: c.waiters}, []api.Record{c.next, saved}, c.waited)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) || failed != c.failed {
			t.Errorf("%s: got %q, failed %v; want %q, %v", name, got, failed, c.want, c.failed)
		}
	}
}
