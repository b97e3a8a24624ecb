package query

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// Divides reports whether a request under another hold wants only a part of it.
func Divides(want *locker.Options) bool {
	return (want.Take > 0 || want.Amounts != nil) && !want.Shared
}

// HeldNames returns the names of a hold for a message. Call it before the release, which clears them.
func HeldNames(l *locker.Locker) string {
	return transport.Printable(strings.Join(l.LockNames(), ":"))
}

// WantedNames returns how many of its locks the request needs. For pooled, see options.TakesSlots.
func WantedNames(want *locker.Options, pooled bool) int {
	switch {
	case want.All:
		return len(want.Locks)
	case options.TakesSlots(want, pooled):
		return 1
	}
	return int(max(1, want.Take))
}

// Holders returns at least this host's holds of the locks.
func Holders(ctx context.Context, l *locker.Locker, locks []string) (holds []locker.HoldInfo, err error) {
	for _, name := range locks {
		why, err := l.Why(ctx, name)
		if why.Holds > len(why.Holders) {
			table, err := l.HostTable(ctx)
			return table.Holds, err
		}
		if err != nil {
			return nil, err
		}
		for _, h := range why.Holders {
			h.Locks, h.Owner = []string{name}, transport.FromUTF8(h.Owner)
			holds = append(holds, locker.HoldInfo(h.Hold))
		}
	}
	return holds, nil
}

// ShortestWait is what the request itself gets of --timeout, however long the question before it has taken.
const ShortestWait = time.Second

func ShowNames(names []string) string { return transport.Printable(strings.Join(names, ":")) }

// Without returns the names that are not among the others.
func Without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}

// WithWaitLimit returns a context that ends after the time of --timeout, if there is one.
func WithWaitLimit(limit time.Duration) (context.Context, context.CancelFunc) {
	if limit == 0 {
		return context.WithCancel(context.Background())
	}
	return context.WithTimeoutCause(context.Background(), limit, locker.ErrTimeout)
}

// OwnerTime is the timeout for asking who holds the lock, after lockersh has given up waiting.
const OwnerTime = 500 * time.Millisecond

// ExplainTime is the timeout for asking why the lock is not granted (--verbose).
const ExplainTime = 2 * time.Second
