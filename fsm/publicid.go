package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// This file has the rules for requests with a public id. Each call of lockersh --for is a program of its own, but all
// calls for one process are one claimant. So a repeat is more than a retry: another call may rely on the same hold.

// formatSharedRepeats is the first format in which a failed call cannot end a hold that another call has got.
const formatSharedRepeats = 16

// sharesHold reports whether the request repeats a hold that must outlast the request's withdrawal.
func (m *Machine) sharesHold(a *schema.Acquire) bool {
	return m.format >= formatSharedRepeats && a.PublicID
}

// undoesSharedHold reports whether a release only gives back an unused grant, of a hold that another call may have got.
func (m *Machine) undoesSharedHold(c schema.Release, h *schema.Hold) bool {
	return m.format >= formatSharedRepeats && c.Exit == schema.ExitNotRun && h.Attached && h.Details().PublicID()
}

// sealAfter returns the HolderSeal that a hold or waiter of this user has after the repeat a. The user's own repeat
// replaces the seal, because the hold may be older than its format, or the user may have lost the secret.
func sealAfter(a *schema.Acquire, user string, seal schema.Seal) schema.Seal {
	if a.HolderSeal == (schema.Seal{}) || a.UserName() != user {
		return seal
	}
	return a.HolderSeal
}
