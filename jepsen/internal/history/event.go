package history

import "time"

// Event is a line of a server's event stream. Time is when the harness read the line, so the event
// itself happened earlier.
type Event struct {
	Time time.Duration `json:"time"`
	Node string        `json:"node"`
	// Gap is set in a marker that the harness inserts each time it opens the node's stream. Events
	// may be missing just before the marker.
	Gap bool `json:"gap,omitempty"`

	Kind   string   `json:"kind,omitempty"` // such as granted, queued, released, withdrawn, superseded, away or back
	Locks  []string `json:"locks,omitempty"`
	Owner  string   `json:"owner,omitempty"`
	Fence  uint64   `json:"fence,omitempty"`
	Ticket uint64   `json:"ticket,omitempty"`
	Mode   string   `json:"mode,omitempty"`
	PID    int32    `json:"pid,omitempty"`
	Cause  string   `json:"cause,omitempty"`
	By     string   `json:"by,omitempty"`
	At     uint64   `json:"at_ms,omitempty"` // the server's time in ms; it can be any value, since its clock may be wrong
}
