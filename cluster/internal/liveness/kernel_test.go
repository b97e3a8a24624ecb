package liveness

import (
	"os"
	"testing"

	"github.com/lockerd/lockerd/pidprobe"
)

func TestOneUnusedWatchLingersAndNoUsedOneEnds(t *testing.T) {
	w, err := pidprobe.NewWatcher(func(pidprobe.Process) {}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	p, err := pidprobe.Lookup(int32(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	l := &kernel{Watcher: w}
	err = l.Watch(p)
	l.Unwatch(p)
	if got, _ := w.Len(); got != 0 || err != nil {
		t.Fatalf("before Linger: got %d watches, error %v, want none", got, err)
	}
	l.Linger()
	for i, step := range []struct {
		host    string // distinguishes the watches
		used    bool
		watches int
	}{{"a", true, 1}, {"a", false, 1}, {"a", true, 1}, {"b", true, 2}, {"b", false, 2}, {"a", false, 1}} {
		if p.Host = step.host; step.used {
			err = l.Watch(p)
		} else {
			l.Unwatch(p)
		}
		if got, _ := w.Len(); got != step.watches || err != nil {
			t.Fatalf("step %d: got %d watches, error %v, want %d", i, got, err, step.watches)
		}
	}
}
