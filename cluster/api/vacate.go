package api

// VacateRequest is the body of POST /v1/vacate.
type VacateRequest struct {
	Scope       string `json:"scope"` // host
	Name        string `json:"name"`
	Reason      string `json:"reason,omitempty"`       // not used
	KeepUnsaved bool   `json:"keep_unsaved,omitempty"` // implied: a movable job runs on if its last checkpoint fails; only nodes of format 16 need it
}
