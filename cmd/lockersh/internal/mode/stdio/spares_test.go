package stdio

import (
	"sync"
	"testing"
	"testing/synctest"
)

func TestSparesDelayNoCallAndAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSpares()
		defer close(s.work)
		for _, c := range []struct{ calls, spares int }{{1, 1}, {1, 1}, {3 * maxSpares, maxSpares}} {
			var begun sync.WaitGroup
			begun.Add(c.calls)
			for range c.calls {
				s.run(func() {
					begun.Done()
					begun.Wait()
				})
			}
			synctest.Wait()
			if got := int(s.idle.Load()); got != c.spares {
				t.Errorf("after %d calls, there are %d spares, want %d", c.calls, got, c.spares)
			}
		}
	})
}
