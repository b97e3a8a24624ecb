package locker

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

func TestHolderRestsOnlyAsLongAsItsServerAndItsTermsAllow(t *testing.T) {
	const usual, s = holdtime.PingInterval, time.Second
	for _, c := range []struct {
		name         string
		o            Options
		allows, want time.Duration
	}{
		{"a server that allows no rest", Options{Notice: DefaultNotice}, 0, usual},
		{"the default notice", Options{Notice: DefaultNotice}, 10 * s, 10 * s},
		{"a strict server", Options{}, 6 * s, 6 * s},
		{"a wrong answer", Options{Notice: time.Hour}, time.Hour, holdtime.MaxRest},
		{"a shorter notice", Options{Notice: 10 * s}, 10 * s, 5 * s},
		{"a short notice", Options{Notice: s}, 10 * s, usual},
		{"a lease", Options{Lease: time.Hour}, 10 * s, usual},
		{"a time limit", Options{HoldLimit: time.Hour}, 10 * s, usual},
	} {
		h := &hold{l: &Locker{opts: c.o}}
		h.Since, h.renewed = Clock(), Clock()
		p := h.startPinger()
		before := time.Now()
		p.answered(c.allows)
		if time.Until(p.wake) > c.want || p.wake.Sub(before) < c.want-holdtime.RestGrid {
			t.Errorf("%s: the next ping is due after %v, want %v", c.name, p.wake.Sub(before), c.want)
		}
	}
}
