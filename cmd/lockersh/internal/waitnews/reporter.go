package waitnews

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file chooses the messages of a wait, and describes a busy lock after --try or --timeout.

// A Reporter tells the user why a request waits.
type Reporter struct {
	Locks                 []string
	Quiet, Verbose, Local bool
	// TellsStuck makes an exception to Quiet for a hold that only a person can end. dflock is quiet without being asked.
	TellsStuck bool

	Crowd *Crowd    // may be nil
	Began time.Time // of the wait
}

// Watch starts the observers of a wait, which end with ctx. queued gets a value when the request is in a queue.
// Most observers start only after stuckEvery. So stop must precede observers.Wait.
func (s Reporter) Watch(ctx context.Context, l *locker.Locker, queued <-chan int, observers *sync.WaitGroup) (stop func()) {
	if s.Verbose {
		observers.Go(func() {
			select {
			case <-queued:
				told := s.ExplainWait(ctx, l)
				look := func() []api.Why { return s.describeLocks(ctx, l) }
				followWait(ctx, l.User(), told, look, func(line string) { fmt.Fprintln(outlet.Stderr(), "lockersh: waiting:", line) })
			case <-ctx.Done():
			}
		})
	} else if !s.Quiet && outlet.IsUsableTerminal(syscall.Stderr) {
		observers.Go(func() { s.announceWait(ctx, l) })
	}
	observers.Add(1)
	later := time.AfterFunc(stuckEvery, func() {
		defer observers.Done()
		s.watchLongWait(ctx, l, observers)
	})
	return func() {
		prevented := later.Stop()
		if prevented {
			observers.Done()
		}
	}
}

// watchLongWait starts the observers that look at once, and then every stuckEvery.
func (s Reporter) watchLongWait(ctx context.Context, l *locker.Locker, observers *sync.WaitGroup) {
	if !s.Quiet && !s.Local {
		observers.Go(func() { s.watchHolders(ctx, l, s.Verbose || outlet.IsUsableTerminal(syscall.Stderr)) })
		observers.Go(func() { s.watchDrain(ctx, l) })
	}
	if s.TellsStuck && !s.Local {
		observers.Go(func() { s.watchForStuckHold(ctx, l) })
	}
	observers.Go(func() { watchAncestors(ctx, l) })
	if !s.Local {
		observers.Go(func() { s.syncForKilledHolders(ctx, l) })
	}
}

// DescribeObstacle returns the end of the message about a busy lock.
func (s Reporter) DescribeObstacle(l *locker.Locker) string {
	ctx, cancel := context.WithTimeout(context.Background(), query.ExplainTime)
	defer cancel()
	return firstObstacle(s.Locks, l.User(), func(name string) (api.Why, error) { return s.why(ctx, l, name) })
}

// firstObstacle returns the obstacle of the first lock that is held, or else of the first one with stopped or kept slots.
// A held pool that has idle slots may not be in the way at all, so the next held locks then follow by name.
func firstObstacle(locks []string, owner string, look func(name string) (api.Why, error)) (text string) {
	const maxHeld = 4
	held := 0
	for _, name := range locks {
		why, err := look(name)
		switch {
		case err != nil:
			return text
		case why.Holds == 0:
			text = cmp.Or(text, obstacle(why, owner))
			continue
		case held == 0:
			text = obstacle(why, owner)
		case len(why.Holders) > 0:
			text += fmt.Sprintf("; %s is held by %s%s", explain.Name(why.Lock), explain.Name(why.Holders[0].Owner), obstacle(why, owner))
		}
		held++
		hasIdleSlots := why.Used > 0 && why.Used < why.Slots
		if !hasIdleSlots || held == maxHeld {
			break
		}
	}
	return text
}

// BeganInPause reports whether a stop of grants has queued the request. Such a stop has an owner in parentheses.
func BeganInPause(l *locker.Locker) bool { return strings.HasPrefix(l.WaitedFor(), "(") }

// NamingHolder adds the owner of the lock to the error of a wait that took too long. It asks the
// server for the current owner, because the lock may have changed hands during the wait.
func (s Reporter) NamingHolder(l *locker.Locker, err error) error {
	ctx, cancel := context.WithTimeout(context.Background(), query.OwnerTime)
	defer cancel()
	owner, unknown := s.Owner(ctx, l)
	if owner == "" && unknown == nil && !BeganInPause(l) {
		return fmt.Errorf("%w: it has no holder; the wait began behind %s", err, transport.Printable(l.WaitedFor()))
	}
	if owner != "" {
		return fmt.Errorf("%w: held by %s", err, transport.Printable(owner))
	}
	return fmt.Errorf("%w: held by %s when the wait began", err, transport.Printable(l.WaitedFor()))
}

// ExplainWait prints why the lock is not granted. It uses standard error, because on standard
// output --verbose prints only the lines that IPC::Locker prints, and scripts may parse them.
func (s Reporter) ExplainWait(ctx context.Context, l *locker.Locker) (told []api.Why) {
	told = s.describeLocks(ctx, l)
	for _, why := range told {
		for _, line := range explain.Lines(why, func(owner string) bool { return owner == l.User() }) {
			fmt.Fprintln(outlet.Stderr(), "lockersh:", line)
		}
	}
	return told
}

// describeLocks asks about the wanted locks in their order, up to the first error.
func (s Reporter) describeLocks(ctx context.Context, l *locker.Locker) (list []api.Why) {
	ctx, cancel := context.WithTimeout(ctx, query.ExplainTime)
	defer cancel()
	for _, name := range s.Locks {
		why, err := l.Why(ctx, name)
		if err != nil {
			// IPC::Locker does not support Why. Any other error is reported by the wait for
			// the lock.
			break
		}
		list = append(list, why)
	}
	return list
}
