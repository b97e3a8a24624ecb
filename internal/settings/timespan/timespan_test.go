package timespan

import (
	"math"
	"strings"
	"testing"
	"time"
)

func TestTimesAsPeopleTypeThem(t *testing.T) {
	for want, texts := range map[time.Duration][]string{
		0:                    {"0", "0s", "-0"},
		7 * time.Millisecond: {".007", "7ms"},
		90 * time.Second:     {"90", "090", "+90", " 90\r\n", "90s", "90 sec", "1.5m"},
		90 * time.Minute:     {"1h30m", "90min", "1h 30min", "1.5H", "90\u00a0Minutes"},
		36 * time.Hour:       {"1.5d", "1d12h", "1 day 12 hours"},
		14 * 24 * time.Hour:  {"2w", "14D"},
		-25 * time.Hour:      {"-1d1h"},
	} {
		for _, text := range texts {
			if got, err := Parse(text); got != want || err != nil {
				t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
			}
		}
	}
}

func TestUnclearTimesAreRefused(t *testing.T) {
	for want, texts := range map[string][]string{
		"such as": {"", "-", "d", "1h30", "1:30", "1,5h", "1 000", "1.2.3s", "1h-5m", "1y", "NaN", "--1s"},
		"months":  {"1M"},
		"at most": {"1700000000", "Inf", "200000d", "100000d100000d", "99999999999999999999h"},
	} {
		for _, text := range texts {
			if got, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, %v; want an error with %q", text, got, err, want)
			}
		}
	}
}

// Parse agrees with Go wherever Go accepts a text, and never overflows.
func FuzzParse(f *testing.F) {
	for _, text := range []string{"90", "1h30m", "-1.5µs", "2 days", "2562047h47m16.854775807s"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Parse(text)
		if want, e := time.ParseDuration(text); e == nil && want != math.MinInt64 && (err != nil || got != want) {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
		if got < 0 && !strings.Contains(text, "-") {
			t.Errorf("%q: got %v", text, got)
		}
	})
}
