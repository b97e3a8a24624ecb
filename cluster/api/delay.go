package api

// Delay says what keeps a waiter from its locks, apart from their holders and the waiters before it.
type Delay struct {
	Cause string `json:"cause"` // drain, disconnected, restore, pause, stopped-slots, outside, cap, room, filler or deferred

	Lock  string `json:"lock,omitempty"`  // the pool that it concerns, if the waiter has several locks; absent if lock rules hide it
	Slots uint32 `json:"slots,omitempty"` // how many slots of that pool are stopped, or in use outside the cluster
	Short bool   `json:"short,omitempty"` // the other slots are too few for this waiter, so later ones pass it

	Stop *Stop `json:"stop,omitempty"` // the drain, the pause, or the stop of the first slot; absent if lock rules hide it
}

// Stop is a [Pause] without its counts.
type Stop struct {
	Scope  string `json:"scope"`
	Name   string `json:"name"`
	Slot   uint32 `json:"slot,omitempty"` // for the scope slot
	By     string `json:"by"`
	Reason string `json:"reason,omitempty"`
}

// The values of Delay.Cause. If several apply, a waiter has the first.
const (
	DelayDrain        = "drain"         // its host is drained
	DelayDisconnected = "disconnected"  // its node is disconnected
	DelayRestore      = "restore"       // the cluster replaces a lost one, and grants nothing yet
	DelayPause        = "pause"         // a lock that it needs is paused
	DelayStoppedSlots = "stopped-slots" // without Delay.Short, this comes after DelayDeferred
	DelayOutside      = "outside"       // likewise, for slots that are in use outside the cluster
	DelayCap          = HindranceCap
	DelayRoom         = HindranceRoom
	DelayFiller       = HindranceFiller
	DelayDeferred     = "deferred" // a fair pool lets other users go first
)
