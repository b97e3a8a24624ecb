package cluster

import (
	"testing"
	"time"
)

func TestBusyAgentGetsEverySecondPongAndAllThatMatter(t *testing.T) {
	var s pongs
	now := time.Now()
	for i, ping := range []struct {
		after time.Duration
		inc   uint64
		flags byte
		want  bool
	}{
		{0, 1, 0, true},
		{pingInterval, 1, 0, false},
		{pingInterval, 1, 0, true},
		{pingInterval, 2, 0, true},     // a new incarnation needs its mark
		{time.Millisecond, 2, 0, true}, // the agent wants something
		{2 * pingInterval, 2, 0, true}, // it has waited long enough
		{pingInterval, 2, pingRests, true},
		{pingInterval, 2, pingRests, true},
		{pingInterval, 2, 0, true},
		{pingInterval, 2, 0, false},
	} {
		now = now.Add(ping.after)
		if got := s.due(now, ping.inc, ping.flags); got != ping.want {
			t.Errorf("ping %d: answered is %v, want %v", i, got, ping.want)
		}
	}
}
