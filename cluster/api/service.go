package api

// Service is the answer to GET /v1/service: the present state of a named job under one lock. Past failures do not affect it.
type Service struct {
	Lock     string `json:"lock"`
	Job      string `json:"job"`
	Running  int    `json:"running"`  // the holds of the job that are known to run, and are old enough
	Standbys int    `json:"standbys"` // its standbys that could take over

	Holds int `json:"holds"` // all holds of the lock
	Queue int `json:"queue"` // all its waiters

	OtherHolds   []Uncounted `json:"other_holds,omitempty"`   // up to 10 holds that Running leaves out, those of the job first
	OtherWaiters []Uncounted `json:"other_waiters,omitempty"` // the same for Standbys
}

// Uncounted is a hold or a waiter that does not count for a Service.
type Uncounted struct {
	Owner string `json:"owner"`
	Why   string `json:"why"` // for people
}
