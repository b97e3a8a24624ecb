package relay

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/fsm"
)

func TestStreamEndsRatherThanSkipAnEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := feed.New()
		events, stop, err := Follow(t.Context(), NewSource(f.Subscribe).Answer)
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
		time.Sleep(3 * keepTime) // an idle stream stays open
		for i := range 3 * ahead {
			f.Publish([]fsm.Event{{Kind: fsm.EventGranted, Fence: fsm.Fence(i)}})
		}
		var n uint64
		for e := range events {
			if e.Fence != n {
				t.Fatalf("got event %d, want %d", e.Fence, n)
			}
			n++
		}
		if n < ahead || n == 3*ahead {
			t.Errorf("a slow watcher got %d events, want a little more than %d", n, ahead)
		}
	})
}

func TestStreamsAreLimitedAndFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := feed.New()
		s := NewSource(f.Subscribe)
		for i := range maxStreams + 1 {
			if _, err := s.Answer(t.Context(), Query{}); (err != nil) != (i == maxStreams) {
				t.Fatalf("stream %d: got %v", i, err)
			}
		}
		time.Sleep(keepTime + time.Second) // their agents have died
		_, stop, err := Follow(t.Context(), s.Answer)
		if err != nil {
			t.Fatal(err)
		}
		if stop(); f.Watched() {
			t.Error("a subscription remains")
		}
	})
}
