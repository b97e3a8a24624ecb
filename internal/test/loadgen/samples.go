package loadgen

import (
	"encoding/json"
	"math"
	"slices"
	"time"
)

// Samples are measured durations, in any order.
type Samples []time.Duration

// MaxSamples is how many samples one run may record, over all clients. Each takes 8 bytes.
const MaxSamples = 20_000_000

// quantile returns the q-quantile of the samples, by the nearest-rank method. For example, with
// q = 0.99 it returns the smallest sample that is at least as large as 99% of all samples. The
// parameter q is from 0 to 1. Without samples the result is 0. The samples must be sorted.
func (s Samples) quantile(q float64) time.Duration {
	if len(s) == 0 {
		return 0
	}
	rank := int(math.Ceil(q * float64(len(s))))
	return s[min(max(rank, 1), len(s))-1]
}

// Spread summarizes samples.
type Spread struct {
	Count int    `json:"count"`
	P50   Millis `json:"p50_ms"`
	P99   Millis `json:"p99_ms"`
	Worst Millis `json:"worst_ms"`
}

// Spread sorts the samples, and summarizes them.
func (s Samples) Spread() Spread {
	slices.Sort(s)
	return Spread{len(s), Millis(s.quantile(0.5)), Millis(s.quantile(0.99)), Millis(s.quantile(1))}
}

// Millis is a duration that is shown in milliseconds.
type Millis time.Duration

// Float returns the milliseconds, rounded to three decimal places.
func (m Millis) Float() float64 {
	return math.Round(time.Duration(m).Seconds()*1e6) / 1e3
}

// MarshalJSON writes the result of Float.
func (m Millis) MarshalJSON() ([]byte, error) { return json.Marshal(m.Float()) }

// Rate returns the events per second, for n events in the time d. It rounds a rate of 100 or more to
// a whole number, and a lower rate to one decimal place.
func Rate(n int, d time.Duration) float64 {
	if d <= 0 {
		return 0
	}
	r := float64(n) / d.Seconds()
	if r >= 100 {
		return math.Round(r)
	}
	return math.Round(r*10) / 10
}
