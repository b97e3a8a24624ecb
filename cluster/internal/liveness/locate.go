package liveness

import (
	"errors"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
)

// The pause between two lookups of a process in a container doubles from minLocatePause to
// maxLocatePause. Each lookup reads all of /proc, and some never succeed.
const (
	minLocatePause = 100 * time.Millisecond
	maxLocatePause = 10 * time.Second
)

// locateAgain repeats the lookup of a process in a container, until the lookup succeeds or the
// process has no holds or waiters left. ended means that the process w.key has just ended.
//
// Two containers may have processes with the same pid and start time. A lookup that misses one of
// them can return the other, and every retry is a new chance for that mistake. So the end of a
// process that a retry has found counts only after one more lookup confirms it.
func (l *Watch) locateAgain(w *watchedProcess, ended bool) {
	l.Run(func() {
		if !ended {
			_ = ctxtime.Sleep(l.Context, minLocatePause)
		}
		for d := minLocatePause; l.Context.Err() == nil && !l.tryLocate(w, ended); {
			d = min(2*d, maxLocatePause)
			_ = ctxtime.Sleep(l.Context, d)
		}
	})
}

// tryLocate makes one lookup for locateAgain, and reports whether the lookups can stop.
func (l *Watch) tryLocate(w *watchedProcess, ended bool) (done bool) {
	key, _, err := l.identify(w.inner) // slow, so l.mu is not held
	l.mu.Lock()
	defer l.mu.Unlock()
	key.Host = w.key.Host // keeps the key unique
	switch {
	case l.watched[w.key] != w:
		// The process has no holds or waiters left.
	case errors.Is(err, pidprobe.ErrDead), err == nil && ended && key == w.key: // a lookup also finds zombies
		l.end(w)
	case err != nil:
		l.setDoubt(w, err)
		return false
	default:
		delete(l.watched, w.key)
		w.key = key
		l.watched[w.key] = w
		l.watch(w, true)
		l.rewatchExits(w)
		l.rewatchStatus(w)
	}
	return true
}
