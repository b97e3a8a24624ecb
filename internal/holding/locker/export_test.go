package locker

import (
	"context"
)

// AwaitSettled is Settle for one Locker. Other tests leave releases behind whose servers are gone.
func (l *Locker) AwaitSettled(ctx context.Context) error { return l.unsettled.Wait(ctx) }
