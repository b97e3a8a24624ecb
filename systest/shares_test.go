package systest

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/share"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// The smallest server sets the bounds of the lock table, whichever server leads.
func TestUserWhoFloodsEachTableStopsNobodyElse(t *testing.T) {
	t.Parallel()
	const memory = 32 << 20
	d := newDesk(t)
	f := start(t, farm.Options{Servers: 3, Wrap: func(name string) []string {
		return []string{"env", fmt.Sprint("GOMEMLIMIT=", map[string]int{"n1": 1 << 30, "n2": memory, "n3": 1 << 30}[name])}
	}})
	small := f.Nodes[1]
	d.use(small)
	admin := "lockctl --admin " + small.Admin()
	awaitCapacity := func(table string, right func(api.Capacity) bool) {
		testwait.Within(t, grantTime, "the capacity of "+table, func() error {
			s, err := small.Status(t.Context())
			if err == nil && !slices.ContainsFunc(s.Capacities, func(c api.Capacity) bool { return c.Table == table && right(c) }) {
				err = fmt.Errorf("got %+v", s.Capacities)
			}
			return err
		})
	}
	awaitCapacity(share.Holds, func(c api.Capacity) bool { return c.Max == share.Bound(share.Holds, memory) })

	// flood repeats a request until the answer is a refusal. Bob's jobs must then run.
	flood := func(table, prefix string, request func(i int) (refusal string)) {
		t.Helper()
		refusal := ""
		for i := 0; refusal == "" && i < 10_000; i++ {
			refusal = request(i)
		}
		if !strings.Contains(refusal, "has used up one user's share") || !strings.Contains(refusal, "ann") {
			t.Fatalf("a flood of %s ends with %q", table, refusal)
		}
		d.expect(0, `(?s)NOT HEALTHY.*"ann".*`+prefix, "lockctl status")
		d.expect(0, `prefix="`+prefix+`.*table="`+table+`",user="ann"`, "curl -s --noproxy '*' "+small.HTTP()+"/metrics | grep ^lockerd_share")
		d.expect(0, "ran", "USER=bob lockersh --lock 'report/"+strings.Fields(table)[0]+"' --once 1h echo ran")
	}
	greet := func() *wire {
		w := connect(t, small.Client())
		must(t, w.send("proto 2\nuser w1_7_ann\n"))
		return w
	}
	// await returns the error in an answer, or "" at the first line that begins with one of the words.
	await := func(w *wire, words ...string) string {
		for {
			line := must1(w.lines(1, grantTime))(t)[0]
			word, rest, _ := strings.Cut(line, " ")
			if word == "error" {
				return rest
			}
			if slices.Contains(words, word) {
				return ""
			}
		}
	}
	longNames := func(prefix string, i int) (names string) {
		for k := range 60 {
			names += fmt.Sprintf(" %s%d.%d%s", prefix, i, k, strings.Repeat("x", 900))
		}
		return names
	}

	watcher := greet()
	must(t, watcher.send("%sPING\n", strings.Repeat("WATCH nowhere 7\n", int(share.Bound(share.Watches, memory)*2/3))))
	await(watcher, "pong")
	flood(share.Watches, "", func(int) string {
		w := greet()
		must(t, w.send("%s", strings.Repeat("WATCH nowhere 7\n", int(share.Bound(share.Watches, memory)/4))))
		return await(w)
	})
	bobs := connect(t, small.Client())
	must(t, bobs.send("proto 2\nuser bob\nWATCH nowhere 7\n"))
	if refusal := await(bobs, "process"); refusal != "" {
		t.Errorf("bob's watch: %s", refusal)
	}

	flood(share.Streams, "", func(int) string {
		req := must1(http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+small.HTTP()+"/v1/events?lock=none&by=ann", nil))(t)
		resp := must1(new(http.Transport).RoundTrip(req))(t)
		t.Cleanup(func() { resp.Body.Close() })
		if resp.StatusCode == http.StatusOK {
			return ""
		}
		return string(must1(io.ReadAll(resp.Body))(t))
	})
	for range share.Bound(share.Streams, memory) {
		events := must1(small.AdminAPI().Watch(t.Context(), "none"))(t)
		defer events.Close()
	}

	loop := greet()
	flood(share.Schedules, "import/", func(i int) string {
		must(t, loop.send("locks import/%d\nonce 2592000\nLOCK\nexit 0\nUNLOCK\n", i))
		defer func() { must1(loop.status(grantTime))(t) }()
		return must1(loop.status(grantTime))(t).fault
	})
	d.expect(0, `Dropped \d+ more`, admin+" unschedule --user ann --prefix import/")
	d.expect(0, "ran", "lockersh --lock import/0 --once 30d echo ran")

	must(t, connect(t, small.Client()).lock("root", "busy", grantTime))
	var waiters []*wire
	queue := func(locks string) string {
		w := greet()
		waiters = append(waiters, w)
		must(t, w.send("request %032x 1\nblock 1\nchoice all\nlocks %s\nLOCK\n", len(waiters), locks))
		return await(w, "print_waiting")
	}
	flood(share.Clients, "", func(int) string { return queue("busy") })
	for _, w := range waiters {
		w.Close()
	}
	awaitCapacity(share.Waiters, func(c api.Capacity) bool { return c.Used == 0 })
	flood(share.Waiters, "queue/", func(i int) string { return queue(longNames("queue/", i) + " busy") })

	leak := greet()
	flood(share.Holds, "leak/", func(i int) string {
		must(t, leak.send("choice all\nlocks %s\nLOCK\n", longNames("leak/", i)))
		return must1(leak.status(grantTime))(t).fault
	})
	d.expect(0, "^$", admin+" break --now --user ann >/dev/null")
	d.expect(0, "(?s)busy.*root", "lockctl locks busy")
	d.expect(0, "ran", "lockersh --lock again echo ran")
}
