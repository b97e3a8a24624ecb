package fsm

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// The steps are those of playPool.
func TestTimeLimitOfAPool(t *testing.T) {
	const pool = "slots p 1 maxhold=5400000; "
	for name, steps := range map[string]string{
		"no limit":                      pool + "a1; ? has no time limit: give lockersh --hold 1h30m or less",
		"a longer limit":                pool + "a1 p take=1 limit=5400001; ? asks for 1h30m1ms",
		"the whole pool":                pool + "a1 p; ? --hold",
		"the strictest of two pools":    pool + "slots q 1 maxhold=1000; a1 p,q take=1; ? --hold 1s",
		"the maximum":                   pool + "a2 p take=1 limit=5400000; = a1; tick now=5500000; = a2",
		"present jobs get no limit":     "slots p 1; a2; " + pool + "tick now=6000000; = a1; -a1; tick now=12000000; = a2",
		"present jobs may reconnect":    "slots p 1; a2; " + pool + "acquire p take=1 owner=a1; ? granted; acquire p take=1 owner=a2; ? queued",
		"present jobs may queue again":  "tick now=5000; " + pool + "tick now=8000; " + pool + "a1 p take=1 seniority=2000; ? --hold; a1 p take=1 seniority=4000; = a2",
		"a repeat gains no time":        pool + "a2 p take=1 limit=9000; acquire p take=1 owner=a1; ? --hold; acquire p take=1 owner=a2; ? --hold; -a1; = a2",
		"a reservation":                 pool + "a1 p take=1 seal=1; ? reserve with --for 1h30m",
		"an extension":                  pool + "a1 p take=1 seal=1 limit=9000; extend fence=1 seal=1 for=5400000; ? --for 1h28m,; extend fence=1 seal=1 for=5000000; ! refused",
		"an old reservation may shrink": "slots p 1; a1 p take=1 seal=1 limit=9000000; " + pool + "extend fence=1 seal=1 for=8000000; ! refused",
		"guests and parts":              pool + "a1 p take=1 seal=1 limit=9000; b1 p fence=1 seal=1; b1 p take=1 fence=1 seal=1; = a1 b1 b2",
		"a restart":                     pool + "a1 p take=1 limit=9000; suspend 1 by=r file=f; suspend 1 by=r file=f ended; resume 1 file=f owner=b1 limit=6000000; ? at most 1h30m; resume 1 file=f owner=b1; = b1",
		"switched off":                  pool + "slots p 1; a1; = a1",
		"an earlier format":             "new; format 12; " + pool + "? needs all nodes upgraded",
	} {
		t.Run(name, func(t *testing.T) { playPool(t, steps) })
	}
}

func TestRefusalSaysThatALibraryStopsNoProgram(t *testing.T) {
	out := apply(New(), schema.UseFormat{Format: schema.LatestFormat}, schema.SetSlots{Lock: "p", Count: 1, MaxHold: 1000}, schema.Acquire{Owner: "ann", Locks: []string{"p"}})
	if got := out.Results[0].Reason; !strings.Contains(got, "the program must stop by itself") {
		t.Errorf("got %q", got)
	}
}

// Only a stricter limit spares the jobs that were there before it. In each story, the change is 3 s old.
func TestChangedTimeLimitOfAPool(t *testing.T) {
	change := func(to string) string {
		return "tick now=5000; slots p 1 maxhold=60000; tick now=20000; slots p " + to + "; tick now=23000; "
	}
	tightened := change("1 maxhold=10000")
	for name, steps := range map[string]string{
		"tightened, an older job queues again": tightened + "a1 p take=1 limit=60000 seniority=4000; = a1",
		"tightened, a newer job is refused":    tightened + "a1 p take=1 limit=60000 seniority=2000; ? at most 10s",
		"loosened":                             change("1 maxhold=120000") + "a1 p take=1 seniority=4000; ? at most 2m",
		"only a new count":                     change("2 maxhold=60000") + "a1 p take=1 seniority=4000; ? at most 1m",
	} {
		t.Run(name, func(t *testing.T) { playPool(t, steps) })
	}
}
