package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/internal/settings/explain"
)

// pauseQueryTime limits the questions of NamingPause.
const pauseQueryTime = time.Second

// NamingPause adds to an error of Lock who has stopped the grants, and why. It asks a server only if Lock has
// given up on such a stop, and returns all other errors as they are.
func (l *Locker) NamingPause(ctx context.Context, err error) error {
	timedOut := errors.Is(err, ErrTimeout) || errors.Is(err, context.DeadlineExceeded)
	metPause := errors.Is(err, ErrPaused) || timedOut && errors.Is(busyCause(l.WaitedFor()), ErrPaused)
	if !metPause {
		return err
	}
	if drain := l.DrainMet(); drain != nil {
		return fmt.Errorf("%w; %s", err, explain.Drain(*drain))
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), pauseQueryTime)
	defer cancel()
	for _, name := range l.opts.Locks {
		why, whyErr := l.Why(ctx, name)
		if whyErr != nil {
			break
		}
		if explain.GrantStop(why) != "" || len(why.SlotStops) > 0 {
			return fmt.Errorf("%w%s", err, explain.Obstacle(why))
		}
	}
	return fmt.Errorf("%w; see lockctl pauses", err)
}
