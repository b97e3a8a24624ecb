package console

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
)

func grant(lock string, fence int) *fsm.Event {
	return &fsm.Event{Kind: fsm.EventGranted, Owner: "farm1_4711_alice", Locks: []string{lock}, Fence: fsm.Fence(fence)}
}

func TestBusyLockKeepsOthersInHistory(t *testing.T) {
	var h history
	h.add(grant("quiet", 1))
	for i := range 50_000 {
		h.add(grant("busy", i+1))
	}
	if list, _, _ := h.of("quiet"); len(list) != 1 {
		t.Errorf("the quiet lock has %d events, want 1", len(list))
	}
	if list, _, _ := h.of("busy"); len(list) != perLock || list[0].Fence != 50_000 || list[perLock-1].Fence != 50_001-perLock {
		t.Errorf("the busy lock has %+v, want its last %d events, the newest first", list, perLock)
	}
	e := grant("busy", 1)
	if n := testing.AllocsPerRun(100, func() { h.add(e) }); n != 0 {
		t.Errorf("an event of a known lock makes %v allocations, want 0", n)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	var h history
	long := strings.Repeat("x", 1000)
	for i := range 20_000 {
		h.add(grant(fmt.Sprint(long, i), i))
		if i%100 == 0 {
			h.add(grant("regular", i))
		}
	}
	if n := len(h.names()); n*len(long) > generationBytes {
		t.Errorf("the history has %d locks with long names, want fewer", n)
	}
	if list, _, _ := h.of("regular"); len(list) != perLock {
		t.Errorf("a lock in regular use has %d events, want %d", len(list), perLock)
	}
}

func TestChartsCoverOneHour(t *testing.T) {
	var c Console
	start := time.Unix(6_000_000, 0)
	for i, counts := range []api.TableCounts{
		{Fence: 1000, Ticket: 500},
		{Fence: 1030, Ticket: 507, Waits: 4},
		{Fence: 1 << 40, Ticket: 1 << 40, Floor: 1 << 40}, // a restore
	} {
		c.Sample(start.Add(time.Duration(i)*sampleEvery), api.Status{LeaderID: "1", Counts: &counts})
	}
	got := c.totals.charts(start.Add(59 * time.Minute))
	if got[0].Peak != 30 || got[1].Peak != 7 || got[2].Peak != 4 || got[0].Bars != "M1 100v-100h8V100z" {
		t.Errorf("got %+v, want 30 grants, 7 new waiters and 4 waiters in the first bar", got)
	}
	if got := c.totals.charts(start.Add(time.Hour)); got[0].Bars != "" {
		t.Errorf("after an hour: got %+v, want no bars", got)
	}
}

// FuzzQuery checks that readQuery limits the length of a value, and that the link to a lock
// leads to that lock.
func FuzzQuery(f *testing.F) {
	f.Add("name=a%2Fb&q=+x")
	f.Add("caf\xe9 &#;%")
	f.Fuzz(func(t *testing.T, raw string) {
		for _, param := range []string{"name", "q"} {
			if v, err := readQuery(raw, param); err == nil && len(v) > fsm.MaxName {
				t.Fatalf("accepted %d bytes", len(v))
			}
		}
		if raw == "" || len(raw) > fsm.MaxName {
			return
		}
		u, err := url.Parse(lockURL(raw))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := readQuery(u.RawQuery, "name"); got != raw {
			t.Fatalf("the link to %q leads to %q, %v", raw, got, err)
		}
	})
}

// FuzzProgram checks that the name of a program never depends on its arguments.
func FuzzProgram(f *testing.F) {
	f.Add("/usr/bin/curl", "https://ann:secret@example.com/x")
	f.Add("", "secret")
	f.Fuzz(func(t *testing.T, name, args string) {
		for _, between := range []string{" ", "\x00"} {
			if got, want := view.Program(name+between+args), view.Program(name); got != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	})
}

// BenchmarkRecord measures the time to publish an event, plus the time to record it.
func BenchmarkRecord(b *testing.B) {
	for _, locks := range []int{100, 100_000} {
		b.Run(fmt.Sprint(locks, "locks"), func(b *testing.B) {
			events := make([]fsm.Event, locks)
			for i := range events {
				events[i] = *grant(fmt.Sprint("lock", i), i)
			}
			var h history
			f := feed.New()
			ch, cancel := f.Subscribe(eventsAhead)
			defer cancel()
			for i := 0; b.Loop(); i++ {
				f.Publish(events[i%locks:][:1])
				if len(ch) == 1000 {
					h.addBatch(<-ch, ch)
				}
			}
		})
	}
}

func TestProgramOfAShellIsItsFirstPlainWord(t *testing.T) {
	for line, want := range map[string]string{
		"/bin/sh -c ./bin/backup --all": "backup", "/bin/sh -c exec make": "make",
		"/bin/sh -c TOKEN=secret make": "sh", "/bin/sh -c 'secret word'": "sh", "/bin/sh": "sh",
	} {
		if got := view.Program(line); got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}
