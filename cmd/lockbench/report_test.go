package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/loadgen"
)

// ms returns samples of these numbers of milliseconds.
func ms(list ...int) loadgen.Samples {
	var s loadgen.Samples
	for _, v := range list {
		s = append(s, time.Duration(v)*time.Millisecond)
	}
	return s
}

func TestOvertakenClientsAreCounted(t *testing.T) {
	w := func(asked, queued int) *waiter {
		return &waiter{asked: time.Unix(int64(asked), 0), queued: time.Unix(int64(queued), 0)}
	}
	a, b, c := w(1, 3), w(2, 4), w(5, 6)
	for _, tt := range []struct {
		name  string
		order []*waiter
		want  int
	}{
		{"in order", []*waiter{a, b, c}, 0},
		{"requests that overlap", []*waiter{b, a, c}, 0},
		{"last request granted first", []*waiter{c, a, b}, 2},
		{"no grants", nil, 0},
	} {
		if got := swaps(tt.order); got != tt.want {
			t.Errorf("%s: got %d overtaken clients, want %d", tt.name, got, tt.want)
		}
	}
}

func TestFailoverGoals(t *testing.T) {
	good, slow, bad := ms(10, 20, 30).Spread(), ms(10, 200, 300).Spread(), ms(10, 20, 2500).Spread()
	for _, c := range []struct {
		name string
		r    failoverResult
		want []string
	}{
		{"all met", failoverResult{Attached: good, Walking: good}, nil},
		{"median too long", failoverResult{Attached: slow, Walking: good}, []string{"half of the attached clients took 200 ms, the goal is under 150ms"}},
		{"worst too long", failoverResult{Attached: good, Walking: bad}, []string{"the worst of the walking clients took 2500 ms, the goal is under 2s"}},
		{"longer with --cut", failoverResult{Cut: true, Attached: bad, Walking: bad}, nil},
		{"too long with --cut", failoverResult{Cut: true, Attached: ms(4000).Spread()}, []string{"the worst of the attached clients took 4000 ms, the goal is under 4s"}},
	} {
		if got := c.r.missed(); strings.Join(got, "\n") != strings.Join(c.want, "\n") {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
	p := &program{}
	if err := p.judge([]string{"x"}); err == nil {
		t.Error("judge returned no error for a missed goal")
	}
	p.noGoals = true
	if err := p.judge([]string{"x"}); err != nil {
		t.Errorf("judge returned %v with --no-goals, want no error", err)
	}
}

func TestDeathGoals(t *testing.T) {
	for _, c := range []struct {
		name string
		in   loadgen.Samples
		want []string
	}{
		{"both met", ms(1, 2, 99), nil},
		{"median too long", ms(1, 20, 30), []string{"half of the deaths took 20.0 ms, the goal is under 20ms"}},
		{"p99 too long", ms(1, 2, 100), []string{"99% of the deaths took 100 ms, the goal is under 100ms"}},
	} {
		r := deathsResult{Death: c.in.Spread()}
		if got := r.missed(); strings.Join(got, "\n") != strings.Join(c.want, "\n") {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestReportPrintsTableOrJSON(t *testing.T) {
	r := &pairsResult{Servers: 3, Clients: 16, Proto: 1, Pipeline: 1, Seconds: 3, Rate: 1234, Pair: ms(1, 20, 300).Spread()}
	var b bytes.Buffer
	p := &program{out: &getopt.Output{Writer: &b}}
	if err := p.report(r); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimRight(b.String(), "\n"), "\n")
	if len(lines) != 2 || len(lines[0]) != len(lines[1]) {
		t.Errorf("want two lines of the same length, got:\n%s", b.String())
	}
	for _, want := range []string{"1234", "20.0", "300"} {
		if !strings.Contains(lines[1], want) {
			t.Errorf("the row %q does not contain %s", lines[1], want)
		}
	}
	b.Reset()
	p.json = true
	if err := p.report(r); err != nil {
		t.Fatal(err)
	}
	var got struct {
		Rate float64 `json:"pairs_per_second"`
		Pair struct {
			P50 float64 `json:"p50_ms"`
		} `json:"pair"`
	}
	if err := json.Unmarshal(b.Bytes(), &got); err != nil || got.Rate != 1234 || got.Pair.P50 != 20 {
		t.Errorf("got JSON %s, decoded as %+v, %v; want 1234 pairs per second and p50 20 ms", b.String(), got, err)
	}
}
