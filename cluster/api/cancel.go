package api

// CancelRequest is the body of POST /v1/cancel. It needs either Locks or Prefix.
type CancelRequest struct {
	Locks  []string `json:"locks,omitempty"`
	Prefix string   `json:"prefix,omitempty"` // all locks whose names begin with this
	User   string   `json:"user,omitempty"`   // only the waiters with this owner, or with an owner HOST_PID_USER
	Host   string   `json:"host,omitempty"`   // only the waiters of this host
	By     string   `json:"by"`               // the waiters are told this name
	DryRun bool     `json:"dry_run,omitempty"`
}

// CancelAnswer lists the waiters that were dropped, or that would be without DryRun.
type CancelAnswer struct {
	Waiters []Waiter `json:"waiters"`
}
