package api

// Jobs is the answer to GET /v1/jobs: one page of the locks under which commands have run.
type Jobs struct {
	Jobs  []Job  `json:"jobs"`            // sorted by name
	Next  string `json:"next,omitempty"`  // the parameter after of the next page; absent on the last one
	Since int64  `json:"since_unix_ms"`   // the list may lack the runs that ended before this time
	Gaps  bool   `json:"gaps,omitempty"`  // no reachable server has some later runs
	Stale bool   `json:"stale,omitempty"` // as in History
}

// Job sums up the commands of one lock. Its records have no locks.
type Job struct {
	Lock    string `json:"lock"`
	Running int    `json:"running"`
	Waiters int    `json:"waiters"`

	Runs     int `json:"runs"`     // the recent runs that have ended: at most 50
	Failures int `json:"failures"` // among these

	// EarlierFailures counts up to 50 failures of a pool or a shared lock that came before these runs, but
	// within the last 24 hours. LastFailure and Recent include them.
	EarlierFailures int `json:"earlier_failures,omitempty"`

	// OpenFailures counts the last run if it has failed. For a pool or a shared lock, it also counts the other
	// failures of the last 24 hours.
	OpenFailures int `json:"open_failures,omitempty"`

	Last        *Record  `json:"last,omitempty"` // the run that ended last
	LastSuccess *Record  `json:"last_success,omitempty"`
	LastFailure *Record  `json:"last_failure,omitempty"` // among the recent runs
	Recent      []Record `json:"recent,omitempty"`       // the latest first; only with the parameter recent

	Period  int64 `json:"period_ms,omitempty"` // of a job with lockersh --once that has run twice
	Overdue bool  `json:"overdue,omitempty"`   // such a job has not succeeded in its usual time

	Warning string `json:"warning,omitempty"` // of one of its running holds: see Hold
}

// NeedsAttention reports whether the job has an open failure or a warning, or its schedule is overdue.
func (j Job) NeedsAttention() bool { return j.Overdue || j.Warning != "" || j.OpenFailures > 0 }

// Output is the answer to GET /v1/output: what a run with lockersh --log has written.
type Output struct {
	Run   Record `json:"run"`
	Path  string `json:"path,omitempty"` // of the file, on the run's host; absent if the run has reported none
	Ended bool   `json:"ended"`          // lockersh has reported the end of the output, so Tail is set
	Size  int64  `json:"size"`           // how many bytes the file has grown during the run
	Tail  string `json:"tail"`           // the last 4 KiB of these, encoded like a name
}
