package pace

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestWorkTakesHalfTheTimeAfterTheBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, began := New(time.Second), time.Now()
		var all sync.WaitGroup
		for range 1000 {
			all.Go(func() { _ = g.Do(t.Context(), func() { time.Sleep(10 * time.Millisecond) }) })
		}
		all.Wait()
		if took := time.Since(began).Round(time.Second); took != 19*time.Second {
			t.Errorf("10 s of work took %v, want 19 s", took)
		}
	})
}

func TestQueuedRepeatsShareOneFreshResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, runs := New(0), byte(0)
		var all sync.WaitGroup
		ask := func(ctx context.Context, want byte) {
			all.Go(func() {
				b, err := g.Share(ctx, "key", func() ([]byte, error) {
					runs++
					time.Sleep(time.Second)
					return []byte{runs}, nil
				})
				if want == 0 && !errors.Is(err, context.DeadlineExceeded) || want != 0 && (err != nil || b[0] != want) {
					t.Errorf("got %v, %v; want the result of run %d", b, err, want)
				}
			})
			synctest.Wait()
		}
		ask(t.Context(), 1)
		impatient, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		ask(impatient, 0)
		for range 10 {
			ask(t.Context(), 2) // the first run has begun before they ask
		}
		all.Wait()
		if runs != 2 || len(g.queued) != 0 {
			t.Errorf("got %d runs and %d keys left, want 2 and none", runs, len(g.queued))
		}
	})
}

func TestAStuckReaderDelaysNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, stuck, added := New(0), make(chan struct{}), 0
		var reader sync.WaitGroup
		reader.Go(func() {
			_ = g.Each(t.Context(), 10, func(i int) bool { added++; return i%3 == 2 }, func() error { <-stuck; return nil })
		})
		synctest.Wait()
		if err := g.Do(t.Context(), func() {}); err != nil {
			t.Error(err)
		}
		close(stuck)
		reader.Wait()
		if added != 10 {
			t.Errorf("got %d elements, want 10", added)
		}
	})
}
