package agentfeed

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

func TestStreamEndsRatherThanSkipAnEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := feed.New()
		events, stop, err := Follow(t.Context(), NewSource(f.Subscribe, nil).Answer)
		if err != nil {
			t.Fatal(err)
		}
		defer stop()
		time.Sleep(3 * keepTime) // an idle stream stays open
		for i := range 3 * ahead {
			f.Publish([]schema.Event{{Kind: schema.EventGranted, Fence: schema.Fence(i)}})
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
		const maxStreams = 6 // of one user
		s := NewSource(f.Subscribe, ledger.New(share.Streams, 8))
		for i := range maxStreams + 1 {
			if _, err := s.Answer(t.Context(), Query{}); (err != nil) != (i == maxStreams) {
				t.Fatalf("stream %d: got %v", i, err)
			}
		}
		for _, q := range []Query{{User: "bob"}, {Admin: true}} {
			if _, err := s.Answer(t.Context(), q); err != nil {
				t.Errorf("%+v: got %v", q, err)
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
