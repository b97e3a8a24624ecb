package main

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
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
		"a waiter has no checkpoints": {waiters: []api.Waiter{{Immovable: true}}, want: "no other host waits"},
		"another user waits":          {waiters: []api.Waiter{{Owner: "w3_7_bob"}}, want: "no other host waits"},
		"another named job waits":     {waiters: []api.Waiter{{Job: "other"}}, want: "no other host waits"},
		"another program waits":       {waiters: []api.Waiter{{Program: "make"}}, want: "no other host waits"},
		"a slow restore":              {holds: restoring, waited: time.Minute},
		"an endless restore":          {holds: restoring, waited: time.Hour, want: "not reported", failed: true},
		"continued":                   {holds: []api.Hold{{Host: "w3", Movable: true, Continues: true}}, next: refused, want: "continued on w3"},
		"another job in between":      {holds: []api.Hold{{Movable: true, Continues: true, Intruder: "bob"}}, want: "bob has had its lock", failed: true},
		"ended after another job":     {next: api.Record{Continues: true, Intruder: "bob", Status: new(0)}, want: "bob has had its lock", failed: true},
		"the job's own status":        {next: api.Record{Continues: true, Status: new(71)}, want: "continued on w2"},
		"another program's status":    {next: api.Record{Command: "other", Status: new(71)}, want: "no other host waits"},
		"refused":                     {next: refused, want: "w2 has refused", failed: true},
		"a third host tries":          {next: refused, holds: restoring},
		"an obstacle may pass":        {next: api.Record{NotRun: true}},
		"an obstacle stays":           {next: api.Record{NotRun: true}, waited: time.Minute, want: "w2 cannot restore", failed: true},
		"the next host dies":          {next: api.Record{Failed: true}, want: "without a status", failed: true},
		"started anew, and has ended": {next: api.Record{Status: new(1)}, want: "reported no restore", failed: true},
		"another user's restore":      {next: api.Record{User: "bob", Continues: true}, holds: []api.Hold{{Fence: 6, Movable: true, Continues: true}}, want: "no other host waits"},
		"started anew":                {holds: []api.Hold{{Movable: true, Anew: true}}, want: "from the beginning", failed: true},
	} {
		if reflect.ValueOf(c.next).IsZero() {
			c.next.Command = "other"
		}
		c.next.Kind, c.next.Fence, c.next.Host, c.next.Ended = api.RecordHold, 6, "w2", 2
		got, failed := (&arrival{run: saved}).fate(api.Locks{Holds: c.holds, Waiters: c.waiters}, []api.Record{c.next, saved}, c.waited)
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) || failed != c.failed {
			t.Errorf("%s: got %q, failed %v; want %q, %v", name, got, failed, c.want, c.failed)
		}
	}
}

func TestDrainFailsInDoubt(t *testing.T) {
	hold := api.Hold{Lock: "job", Locks: []string{"job"}, Fence: 5}
	saved := api.Record{Kind: api.RecordHold, Locks: hold.Locks, Fence: 5, Ended: 1, Cause: "drained", Status: new(169)}
	refused := api.Record{Kind: api.RecordHold, Fence: 6, Ended: 2, Status: new(71)}
	for name, c := range map[string]struct {
		saving []api.Hold
		pages  map[string]api.History // by cursor
		want   error
	}{
		"nobody waits":       {[]api.Hold{hold}, map[string]api.History{"": {Records: []api.Record{saved}}}, nil},
		"no record":          {[]api.Hold{hold}, nil, errRefused},
		"no leader":          {[]api.Hold{hold}, map[string]api.History{"": {Records: []api.Record{saved}, Stale: true}}, errRefused},
		"a gap":              {[]api.Hold{hold}, map[string]api.History{"": {Records: []api.Record{{Kind: api.RecordGap, Ended: 2}, saved}}}, errRefused},
		"an earlier command": {nil, map[string]api.History{"": {Next: "2"}, "2": {Records: []api.Record{refused, saved}}}, errRefused},
	} {
		drain := api.Pause{Scope: "host", Name: "w1", Ago: 1}
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answers := map[string]any{"/v1/locks": api.Locks{}, "/v1/pauses": api.Pauses{Pauses: []api.Pause{drain}}, "/v1/history": c.pages[r.FormValue("cursor")]}
			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(answers[r.URL.Path])
		}))
		t.Cleanup(s.Close)
		var said strings.Builder
		d := &departures{program: &program{addr: s.URL, errs: &said, timeout: time.Minute}, saving: c.saving, asked: time.Now()}
		err := d.awaitArrivals(t.Context(), drain)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: got %v and %q, want %v", name, err, &said, c.want)
		}
	}
}
