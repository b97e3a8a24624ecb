package loadgen

import (
	"testing"
	"time"
)

// ms returns samples of these numbers of milliseconds.
func ms(list ...int) Samples {
	var s Samples
	for _, v := range list {
		s = append(s, time.Duration(v)*time.Millisecond)
	}
	return s
}

func TestSpread(t *testing.T) {
	hundred := make([]int, 100)
	for i := range hundred {
		hundred[i] = 100 - i
	}
	for _, c := range []struct {
		name            string
		in              Samples
		p50, p99, worst int
	}{
		{"none", nil, 0, 0, 0},
		{"one", ms(7), 7, 7, 7},
		{"two", ms(9, 1), 1, 9, 9},
		{"three, unsorted", ms(5, 1, 3), 3, 5, 5},
		{"a hundred, longest first", ms(hundred...), 50, 99, 100},
		{"one outlier", ms(1, 1, 1, 1, 1, 1, 1, 1, 1, 900), 1, 900, 900},
	} {
		got := c.in.Spread()
		want := Spread{len(c.in), Millis(ms(c.p50)[0]), Millis(ms(c.p99)[0]), Millis(ms(c.worst)[0])}
		if got != want {
			t.Errorf("%s: %+v, want %+v", c.name, got, want)
		}
	}
}

func TestRate(t *testing.T) {
	for _, c := range []struct {
		n    int
		in   time.Duration
		want float64
	}{
		{0, time.Second, 0},
		{5, 0, 0},
		{1, 3 * time.Second, 0.3},
		{99, 2 * time.Second, 49.5},
		{3001, 2 * time.Second, 1501},
	} {
		if got := Rate(c.n, c.in); got != c.want {
			t.Errorf("%d in %v: %v, want %v", c.n, c.in, got, c.want)
		}
	}
}

func TestWindowCountsPairsThatEndInIt(t *testing.T) {
	at := func(s int) time.Time { return time.Unix(int64(s), 0) }
	w := window{at(10), at(20)}
	var s Samples
	s = w.count(s, at(8), at(9))   // ends before the window
	s = w.count(s, at(9), at(12))  // counts, 3 s
	s = w.count(s, at(19), at(20)) // counts, 1 s
	s = w.count(s, at(19), at(21)) // ends after the window
	if got := s.Spread(); len(s) != 2 || time.Duration(got.Worst) != 3*time.Second {
		t.Errorf("got samples %v, want 3s and 1s", s)
	}
}
