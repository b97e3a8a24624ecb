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

	Last        *Record  `json:"last,omitempty"` // the run that ended last
	LastSuccess *Record  `json:"last_success,omitempty"`
	LastFailure *Record  `json:"last_failure,omitempty"` // among the recent runs
	Recent      []Record `json:"recent,omitempty"`       // the latest first; only with the parameter recent

	Period  int64 `json:"period_ms,omitempty"` // of a job with lockersh --once that has run twice
	Overdue bool  `json:"overdue,omitempty"`   // such a job has not succeeded in its usual time

	Warning string `json:"warning,omitempty"` // of one of its running holds: see Hold
}

// NeedsAttention reports whether the job's last run has failed, its schedule is overdue, or it has a warning.
func (j Job) NeedsAttention() bool {
	return j.Overdue || j.Warning != "" || j.Last != nil && j.Last.Failed
}

// Output is the answer to GET /v1/output: what a run with lockersh --log has written.
type Output struct {
	Run   Record `json:"run"`
	Path  string `json:"path,omitempty"` // of the file, on the run's host; absent if the run has reported none
	Ended bool   `json:"ended"`          // lockersh has reported the end of the output, so Tail is set
	Size  int64  `json:"size"`           // how many bytes the file has grown during the run
	Tail  string `json:"tail"`           // the last 4 KiB of these, encoded like a name
}
