package hostwatch

import (
	"context"
	"errors"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// offPatience is how long a host may take to count as silent after it was switched off.
const offPatience = time.Minute

// switchOffHosts switches off one host after the other, until ctx ends.
func (w *Watch) switchOffHosts(ctx context.Context) {
	for ctxtime.Sleep(ctx, evidence.RoundEvery) == nil {
		var suspect *evidence.Suspect
		err := w.locked(ctx, func() error {
			suspect = w.Step(evidence.PowerCheck{}).Suspect
			if suspect == nil {
				return nil
			}
			return w.lookLast(ctx, suspect)
		})
		if suspect != nil && err == nil {
			w.switchOff(ctx, suspect)
		}
	}
}

func (w *Watch) lookLast(ctx context.Context, suspect *evidence.Suspect) error {
	err := w.Confirm(ctx)
	if err == nil {
		_, err = w.lookAgain(ctx, evidence.Examine{Suspect: suspect})
	}
	if err != nil {
		return err
	}
	return w.Step(evidence.LastLook{Suspect: suspect}).Err
}

func (w *Watch) switchOff(ctx context.Context, suspect *evidence.Suspect) {
	w.Log.Warn("switching off a silent host, because requests wait for its locks", "host", suspect.Host)
	err := w.SwitchOff(ctx, suspect.Host)
	end := evidence.AttemptEnds{Suspect: suspect, Failed: err != nil}
	if err == nil {
		err = w.forgetWhenSilent(ctx, evidence.SwitchedOff{Suspect: suspect, At: time.Now(), Fence: w.lastFence()})
	}
	_ = w.locked(ctx, func() error { return w.Step(end).Err }) // it fails only at the end of the leader's term
	if err != nil {
		w.Log.Error("cannot be sure that a host is off: its locks stay held", "host", suspect.Host, "error", err)
	} else {
		w.Log.Warn("a host is switched off, and its locks are free", "host", suspect.Host)
	}
}

func (w *Watch) forgetWhenSilent(ctx context.Context, off evidence.SwitchedOff) error {
	for {
		err := w.locked(ctx, func() error {
			_, err := w.lookAgain(ctx, evidence.Examine{Suspect: off.Suspect})
			if err != nil {
				return err
			}
			return w.conclude(ctx, w.Step(off))
		})
		if err == nil || errors.Is(err, evidence.ErrAnswered) || time.Since(off.At) > offPatience {
			return err
		}
		again := ctxtime.Sleep(ctx, evidence.RoundEvery) == nil
		if !again {
			return err
		}
	}
}
