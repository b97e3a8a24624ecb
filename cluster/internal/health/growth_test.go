package health

import (
	"testing"
	"time"
)

func TestLagStaysAccurateInALongTerm(t *testing.T) {
	const seconds, rate = 3000, 10_000
	var g Growth
	for s := range int64(seconds + 1) {
		g.Note(uint64(s*rate), time.Unix(s, 0))
	}
	for age := range int64(seconds) {
		want := time.Duration(age) * time.Second
		got, behind := g.Lag(uint64((seconds-age)*rate-1), time.Unix(seconds, 0))
		if got > want || got < want*9/10 || behind != (want >= MaxLag) {
			t.Fatalf("got the lag %v, behind: %v; want %v", got, behind, want)
		}
	}
	if len(g.ends) > maxLogEnds {
		t.Errorf("%d records are kept", len(g.ends))
	}
}
