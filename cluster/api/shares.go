package api

// Capacity says how full a table is that all users fill together.
type Capacity struct {
	Table string `json:"table"` // holds, waiters, schedules, watches, event streams, clients or connections
	Used  int64  `json:"used"`  // in bytes for holds and waiters, and otherwise in entries
	Max   int64  `json:"max"`
}

// Share names the user that has the most of a nearly full table, or has nearly used up a share of it.
type Share struct {
	Table  string `json:"table"` // see Capacity
	User   string `json:"user"`
	Prefix string `json:"prefix,omitempty"` // most of the lock names begin with this
	Used   int64  `json:"used"`
	Max    int64  `json:"max"` // the user's share
}

// UnscheduleRequest is the body of POST /v1/unschedule. It needs User, Prefix, or both.
type UnscheduleRequest struct {
	User   string `json:"user,omitempty"`   // only the names that this user was the first to run with --once
	Prefix string `json:"prefix,omitempty"` // only the names that begin with this
	DryRun bool   `json:"dry_run,omitempty"`
}

// UnscheduleAnswer describes the schedules that were dropped, or that would be without DryRun.
type UnscheduleAnswer struct {
	Count int      `json:"count"`
	Locks []string `json:"locks"` // the first names, at most 1,024
}
