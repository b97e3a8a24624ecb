package api

// Steps counts the steps of one job that hold, or wait for, the same locks. A step is a request that is made inside a hold.
type Steps struct {
	// Locks has the first four of these locks. It is absent in the last entry of a list, if that sums up the steps whose
	// locks the lock rules hide, or for which the list has no room.
	Locks     []string `json:"locks,omitempty"`
	MoreLocks int      `json:"more_locks,omitempty"` // how many Locks leaves out

	Holding int   `json:"holding"`
	Waiting int   `json:"waiting"`
	Waited  int64 `json:"waited_ms"` // the longest of the present waits
}
