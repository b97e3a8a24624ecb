package pace

import "time"

const (
	// WindowSize is how many requests of one sender are unanswered at a time. It is enough to fill the receiver's batches.
	WindowSize = 512

	// WindowPatience is far longer than a receiver without a backlog needs for an answer.
	WindowPatience = 100 * time.Millisecond
)

// Window tells a sender when to keep its requests: if too many are unanswered, or if the answers are late.
// The kept requests then leave together at the next answer, which costs both sides less than single messages.
// The zero value is open. The caller must serialize all calls.
type Window struct {
	unanswered int
	since      time.Time // the start of the wait for the next answer
}

// IsOpen reports whether a further request may be sent. Only [Window.Answered] opens a closed window.
func (w *Window) IsOpen() bool {
	return w.unanswered == 0 || w.unanswered < WindowSize && time.Since(w.since) < WindowPatience
}

// Sent counts a request.
func (w *Window) Sent() {
	if w.unanswered == 0 {
		w.since = time.Now()
	}
	w.unanswered++
}

// Answered counts an answer, or a request that needs none any more.
func (w *Window) Answered() {
	w.unanswered--
	w.since = time.Now()
}
