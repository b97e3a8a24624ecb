package main

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestMedian(t *testing.T) {
	for _, c := range []struct {
		values []float64
		want   float64
	}{
		{[]float64{7}, 7},
		{[]float64{9, 1, 2}, 2},
		{[]float64{4, 1, 9, 2}, 3},
	} {
		if got := median(c.values); got != c.want {
			t.Errorf("median(%v) = %v, want %v", c.values, got, c.want)
		}
	}
}

func TestMediansAreTakenOfEachFigure(t *testing.T) {
	got := medians([]turn{{1, 20, 300}, {2, 30, 100}, {3, 10, 200}})
	if want := (turn{2, 20, 200}); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// In the second round the machine was busy. The ratio of the two medians would be 4.
func TestRatioComparesWithinARound(t *testing.T) {
	ours, other := []turn{{200}, {20}, {400}}, []turn{{100}, {10}, {50}}
	if got := ratio(ours, other); got != 2 {
		t.Errorf("got %v, want 2", got)
	}
}

func TestTurnHasRateAndPercentiles(t *testing.T) {
	var times []time.Duration
	for i := 101; i > 0; i-- {
		times = append(times, time.Duration(i)*time.Millisecond)
	}
	got, err := newTurn(times, 2*time.Second)
	if want := (turn{50.5, 51, 100}); err != nil || got != want {
		t.Errorf("got %v, error %v, want %v", got, err, want)
	}
	if _, err := newTurn(nil, time.Second); err == nil {
		t.Error("a turn in which no client got a lock: got no error, want one")
	}
}

// sample has results of two systems. The second one has no queue, so it has no result for the
// handoff.
func sample() *results {
	r := &results{about: `a < b & "c"`, systems: []*system{{name: "<ours>", ours: true}, {name: "other"}}}
	r.add("clients: 1")
	r.add("handoff")
	r.turns[0][0], r.turns[0][1] = []turn{{300, 3, 9}}, []turn{{200, 5, 20}}
	r.turns[1][0] = []turn{{500, 2, 4}}
	return r
}

func TestChartEscapesText(t *testing.T) {
	svg := sample().chart()
	text := ""
	for d := xml.NewDecoder(bytes.NewReader(svg)); ; {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("%v in\n%s", err, svg)
		}
		if chars, ok := token.(xml.CharData); ok {
			text += string(chars) + "\n"
		}
	}
	for _, want := range []string{`a < b & "c"`, "<ours>", "clients: 1", "ms"} {
		if !strings.Contains(text, want) {
			t.Errorf("the chart does not show %q", want)
		}
	}
}

func TestTableHasRatios(t *testing.T) {
	var b bytes.Buffer
	if err := sample().print(&b); err != nil {
		t.Fatal(err)
	}
	if want := "<ours> / other  1.50"; !strings.Contains(b.String(), want) {
		t.Errorf("want %q in\n%s", want, &b)
	}
}

func TestUsualSetUpIsComparedWithOurOthers(t *testing.T) {
	r := &results{systems: []*system{{name: "usual", ours: true}, {name: "keyless", ours: true}, {name: "line", ours: true}}}
	r.add("clients: 1")
	r.turns[0] = [][]turn{{{180}}, {{200}}, {{300}}}
	var b bytes.Buffer
	err := r.print(&b)
	if want := "usual / keyless  0.90\nusual / line     0.60"; err != nil || !strings.Contains(b.String(), want) || strings.Count(b.String(), " / ") != 2 {
		t.Errorf("got %v, want %q as the only ratios in\n%s", err, want, &b)
	}
}

// Each client has the lock for 2 ms. A queue that ran empty would give only five handoffs.
func TestQueueStaysFullAndOnlyTheWindowCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lock := make(chan struct{}, 1)
		clients := slices.Repeat([]pair{func(_ context.Context, work func()) error {
			lock <- struct{}{}
			work()
			time.Sleep(2 * time.Millisecond)
			<-lock
			return nil
		}}, 5)
		times, sum, err := handoffs(t.Context(), clients, time.Second)
		if got := times.Spread(); err != nil || got.Count != 500 || got.Worst.Float() != 2 || sum != time.Second {
			t.Errorf("got the handoffs %+v in %v, %v; want 500 of 2 ms", got, sum, err)
		}
		times, err = pairs(t.Context(), clients[:1], time.Second)
		if got := times.Spread(); err != nil || got.Count != 500 || got.Worst.Float() != 2 {
			t.Errorf("got the pairs %+v, %v; want 500 of 2 ms", got, err)
		}
	})
}

func TestMissingTimesOfLockbenchAreAnError(t *testing.T) {
	output := []byte(`{"runs": 20, "death": {"count": 20, "p50_ms": 4.5, "worst_ms": 9}}`)
	if got, err := (recovery{field: "death"}).parse(output); err != nil || got != (delays{4.5, 9}) {
		t.Errorf("got %v, error %v, want 4.5 and 9", got, err)
	}
	if _, err := (recovery{field: "walking"}).parse(output); err == nil {
		t.Error("a missing field: got no error")
	}
}
