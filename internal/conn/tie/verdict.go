package tie

import (
	"time"

	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

// Observation is what servers have seen of the ties with one key.
type Observation struct {
	Open   Cover `json:"open,omitempty"`   // the best of the open ties
	Closed Cover `json:"closed,omitempty"` // the best of those that the program's host has closed in order

	ClosedAgo time.Duration `json:"closed_ago,omitempty"` // since the latest such close
	Grace     time.Duration `json:"grace,omitempty"`      // how long a hold outlasts that close
}

// Cover says which processes have a copy of a tie.
type Cover uint8

const (
	None    Cover = iota // there is no such tie
	Partial              // the program has it, but a child may lack it
	Whole                // the program has it, and so does each child that keeps its locks
)

// And combines two observations.
func (s Observation) And(t Observation) Observation {
	if s.Closed == None || t.Closed != None && t.ClosedAgo < s.ClosedAgo {
		s.ClosedAgo = t.ClosedAgo
	}
	return Observation{max(s.Open, t.Open), max(s.Closed, t.Closed), s.ClosedAgo, max(s.Grace, t.Grace)}
}

// Holder describes the connection on which a program follows its hold.
type Holder struct {
	Connected bool
	// Quiet is the time since its last request. Without a connection, it is the time for which there has been none.
	Quiet time.Duration
}

const (
	// patience is longer than a running program needs to move its hold to another server.
	patience = 7 * time.Second
	// pingPatience is longer than it needs to send a ping, even after a rest.
	pingPatience = holdtime.MaxRest + 4*time.Second
)

// Verdict says what is known of a program.
type Verdict uint8

const (
	Unknown  Verdict = iota // nothing would show its end
	Tied                    // it has not ended, and a tie would show its end
	Deserted                // it has left its hold, but it may be stopped, or a child may live
	Ended                   // it has ended, and so have the children that kept its locks
)

// Judge decides whether a program has ended.
func Judge(s Observation, h Holder) Verdict {
	// A living program may close descriptors that are not its own. Its next ping shows that, so a close
	// counts only when the connection of the hold has ended too, or has stayed quiet.
	hasSpoken, mayYetSpeak := h.Quiet < s.ClosedAgo, s.ClosedAgo < pingPatience
	if h.Connected && (hasSpoken || mayYetSpeak) {
		s.Closed = None
	}
	switch {
	case s.Open == None && s.Closed == Whole: // a child may have closed only some of its copies
		return Ended
	case !h.Connected && h.Quiet >= patience && max(s.Open, s.Closed) != None:
		return Deserted
	case s.Open == Whole:
		return Tied
	}
	return Unknown
}

// settling is how long the holder must be gone for Abandoned. The shortest failover takes several times as long.
const settling = 500 * time.Millisecond

// Abandoned reports whether a deputy has ended on a living host, and the holder is not there to replace it.
func Abandoned(s Observation, h Holder) bool {
	return s.Open == None && s.Closed != None && !h.Connected && h.Quiet >= settling
}
