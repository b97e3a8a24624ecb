package stdio

import (
	"testing"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

func TestWaitingCallsShareOneProbe(t *testing.T) {
	var w outageWatch
	var joined []*probe
	probes := make(map[*probe]bool)
	for i := range 1000 {
		p := w.join(&locker.Options{Try: i%2 == 0})
		joined, probes[p] = append(joined, p), true
	}
	for _, p := range joined {
		w.leave(p)
	}
	if len(probes) != 2 || len(w.next) != 0 {
		t.Errorf("got %d probes, and %d stay; want one for each kind of retries, and none", len(probes), len(w.next))
	}
}
