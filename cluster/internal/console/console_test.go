package console

import (
	"net/url"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
)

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
			if v, err := readQuery(raw, param); err == nil && len(v) > schema.MaxName {
				t.Fatalf("accepted %d bytes", len(v))
			}
		}
		if raw == "" || len(raw) > schema.MaxName {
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
