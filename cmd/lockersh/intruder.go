package main

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/internal/settings/explain"
)

// nameIntruder tells the log of a restored job whether another job has had its lock since it was saved.
func (a *attempt) nameIntruder(ctx context.Context) error {
	why, err := a.lock.Why(ctx, a.batch.Lock)
	if err != nil {
		return err
	}
	log := stderr
	if a.job.Output != nil {
		log = outlet{int(a.job.Output.Fd())}
	}
	for _, h := range why.Holders {
		if h.Fence == a.lock.Fence() && h.Intruder != "" {
			fmt.Fprintf(log, "lockersh: %s: another job, %s, has had the lock since this one was saved; check the result if both use the same files\n",
				explain.Name(why.Lock), explain.Name(h.Intruder))
		}
	}
	return nil
}
