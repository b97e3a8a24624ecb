package batch

import (
	"bytes"
	"encoding/json"
	"strings"
)

// lockersh has the hold, but only [Program] knows whether checkpoints work. So Program inherits a datagram
// socket, to which it sends a whole [Report] whenever a part of it changes. In the other direction, any datagram
// says that the lock is lost.
//
// The text about a failed checkpoint reaches the hold after a second, and is cut to 512 bytes.
const (
	// WarningsVariable has the name of that socket in proc_pid_fd(5), because its number is not known in advance.
	WarningsVariable = "LOCKERSH_WARNINGS"
	// maxWarning is the largest size of a warning with its newline, in bytes.
	maxWarning = 1024
	// MaxReport is the largest size of a datagram, in bytes.
	MaxReport = 2 * maxWarning
)

// Report is the state of a job with checkpoints.
type Report struct {
	Warning string // for the hold; empty if all is well
	Facts
}

// Facts says what has become of a job under this hold.
//
// The runner tells lockersh what has happened: a restore, a checkpoint, the job's end, or no run at all. An exit status
// cannot carry that, because the job may end with any status. lockersh notes the first two on the hold before it
// releases the lock, so the history calls a run continued only after a real restore.
type Facts struct {
	Continues bool  `json:"continues,omitempty"` // the command was restored from a checkpoint
	Repeats   bool  `json:"repeats,omitempty"`   // it had run on after that checkpoint
	Anew      bool  `json:"anew,omitempty"`      // it has started from its beginning
	Saved     int64 `json:"saved,omitempty"`     // the time of its last good checkpoint, in Unix milliseconds
	Finished  bool  `json:"finished,omitempty"`  // the command has ended by itself
	Survived  bool  `json:"survived,omitempty"`  // it has run on after each signal that could have cancelled it
	NoRun     bool  `json:"no_run,omitempty"`    // the command has not run: it has ended elsewhere, or has to wait

	WarningKind string `json:"warning_kind,omitempty"` // of Report.Warning: see package warning
	NotEnded    int    `json:"not_ended,omitempty"`    // how often SaveAndEnd has failed, so that the command has run on
}

// Encode returns the datagram: the warning, a newline, and the facts in JSON.
func (r Report) Encode() []byte {
	text := strings.ReplaceAll(r.Warning, "\n", "; ")
	line := []byte(strings.ToValidUTF8(text[:min(len(text), maxWarning-1)], "?") + "\n")
	facts, _ := json.Marshal(r.Facts) // numbers and flags always have an encoding
	return append(line, facts...)
}

// DecodeReport reads a datagram. Facts that it cannot read count as absent.
func DecodeReport(datagram []byte) Report {
	warning, rest, _ := bytes.Cut(datagram, []byte("\n"))
	var facts Facts
	err := json.Unmarshal(rest, &facts)
	if err != nil {
		facts = Facts{}
	}
	return Report{string(warning), facts}
}
