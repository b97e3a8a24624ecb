package api

// States of a [Host].
const (
	HostConnected = "connected" // its node is connected to the leader
	HostPolled    = "pidstatd"  // its pidstatd answers
	HostNoNode    = "no-node"   // it has no node, and its holds are new or need none
	HostUnwatched = "unwatched" // nothing would report the end of its processes
	HostSilent    = "silent"    // it has stopped answering
)

// Host is one boot of a host that has a node, a hold or a waiter. GET /v1/hosts lists them.
type Host struct {
	Name        string `json:"name"`
	Boot        string `json:"boot,omitempty"`          // the start of the boot id; in a container, also a slash and the pid namespace
	State       string `json:"state"`                   // connected, pidstatd, no-node, unwatched or silent
	Heard       int64  `json:"heard_unix_ms,omitempty"` // the last contact with a silent host
	Holds       int    `json:"holds"`
	Unwatched   int    `json:"unwatched_holds,omitempty"`
	SelfFreeing int    `json:"self_freeing_holds,omitempty"` // those with a lease, or with a failover time and no pin
	Overdue     int    `json:"overdue_holds,omitempty"`
	Left        int64  `json:"left_ms,omitempty"` // of a silent host: the time until all its self-freeing holds come free
	Waiters     int    `json:"waiters"`
	Note        string `json:"note,omitempty"` // why a silent host is not switched off
}

// Doubt says why a hold may have outlived its job.
type Doubt struct {
	State string `json:"state"`                   // of its host: silent or unwatched
	Heard int64  `json:"heard_unix_ms,omitempty"` // the last contact with a silent host
	Left  int64  `json:"left_ms,omitempty"`       // the time until the hold comes free, if its holder stays silent; absent if silence does not end it
}

// ForgetRequest is the body of POST /v1/forget. The answer is a Locks with the holds and waiters that
// have ended. Its lists are empty if the host had none. A hold with Ending lasts until its job must have paused.
type ForgetRequest struct {
	Host   string `json:"host"`
	Boot   string `json:"boot,omitempty"`    // as in Host; chooses among several boots with the same name
	DryRun bool   `json:"dry_run,omitempty"` // change nothing
	Now    bool   `json:"now,omitempty"`     // also end the holds whose jobs may not have paused yet

	// With SilentFor, Host and Boot are empty. It means all hosts that have been silent for so many milliseconds.
	SilentFor int64 `json:"silent_for_ms,omitempty"`
}
