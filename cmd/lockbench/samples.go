package main

import (
	"encoding/json"
	"math"
	"slices"
	"time"
)

// samples are measured durations, in any order.
type samples []time.Duration

// maxSamples is how many samples one run may record, over all clients. Each takes 8 bytes.
const maxSamples = 20_000_000

// quantile returns the q-quantile of the samples, by the nearest-rank method. For example, with
// q = 0.99 it returns the smallest sample that is at least as large as 99% of all samples. The
// parameter q is from 0 to 1. Without samples the result is 0. The samples must be sorted.
func (s samples) quantile(q float64) time.Duration {
	if len(s) == 0 {
		return 0
	}
	rank := int(math.Ceil(q * float64(len(s))))
	return s[min(max(rank, 1), len(s))-1]
}

// spread summarizes samples.
type spread struct {
	Count int    `json:"count"`
	P50   millis `json:"p50_ms"`
	P99   millis `json:"p99_ms"`
	Worst millis `json:"worst_ms"`
}

func (s samples) spread() spread {
	slices.Sort(s)
	return spread{len(s), millis(s.quantile(0.5)), millis(s.quantile(0.99)), millis(s.quantile(1))}
}

// millis is a duration that is shown in milliseconds.
type millis time.Duration

func (m millis) float() float64 {
	return math.Round(time.Duration(m).Seconds()*1e6) / 1e3
}

func (m millis) MarshalJSON() ([]byte, error) { return json.Marshal(m.float()) }

// rate returns the events per second, for n events in the time d. It rounds a rate of 100 or more to
// a whole number, and a lower rate to one decimal place.
func rate(n int, d time.Duration) float64 {
	if d <= 0 {
		return 0
	}
	r := float64(n) / d.Seconds()
	if r >= 100 {
		return math.Round(r)
	}
	return math.Round(r*10) / 10
}
