package access

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// Reason is the kind of a refusal, for the counters.
type Reason string

const (
	Handshake  Reason = "handshake"  // a missing or untrusted certificate, an old TLS version, or too many handshakes
	Plaintext  Reason = "plaintext"  // no TLS where it is required
	WrongRole  Reason = "role"       // a node's certificate does not allow what the node tries
	Gossip     Reason = "gossip"     // gossip without the right key, or that gives a wrong id or address for a server
	BadToken   Reason = "token"      // a token that is wrong, expired or revoked, or that came without TLS
	Permission Reason = "permission" // the caller may not do this
	Origin     Reason = "origin"     // a request that a foreign web page may have sent
)

// Reasons lists all values of Reason.
var Reasons = []Reason{Handshake, Plaintext, WrongRole, Gossip, BadToken, Permission, Origin}

// The log gets at most logLines refusals of one reason in each logPeriod. Otherwise anybody on
// the network could fill the disk. The counters have no such limit.
const (
	logLines  = 100
	logPeriod = time.Minute
)

type refusals struct {
	mu     sync.Mutex
	total  map[Reason]uint64
	recent map[Reason]int // refusals in the current logPeriod
	since  time.Time      // start of the current logPeriod
}

// note returns the number of refusals with this reason in the current logPeriod, including this one.
func (r *refusals) note(reason Reason, counts bool) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.total == nil {
		r.total = make(map[Reason]uint64)
	}
	if r.recent == nil || time.Since(r.since) > logPeriod {
		r.recent, r.since = make(map[Reason]int), time.Now()
	}
	if counts {
		r.total[reason]++
	}
	r.recent[reason]++
	return r.recent[reason]
}

// Refusals returns the number of refusals of one kind since the node's start.
func (a *Control) Refusals(reason Reason) uint64 {
	a.refused.mu.Lock()
	defer a.refused.mu.Unlock()
	return a.refused.total[reason]
}

// Denied is the error of a request that was refused here. It says why, and what to do.
type Denied struct {
	Reason Reason
	Text   string
}

func (d *Denied) Error() string { return d.Text }

// IsDenied reports whether err is a [Denied].
func IsDenied(err error) bool { return errors.As(err, new(*Denied)) }

// Refuse logs and counts a refusal, and returns it as a [Denied]. The argument "what" names the
// request. The format and its arguments say why it is refused.
func (a *Control) Refuse(c Caller, reason Reason, what, format string, args ...any) error {
	return a.refuse(c, reason, what, fmt.Sprintf(format, args...), true)
}

func (a *Control) refuse(c Caller, reason Reason, what, why string, counts bool) error {
	text := transport.Printable(why)
	if c.onlyAsks {
		return &Denied{Reason: reason, Text: text}
	}
	switch n := a.refused.note(reason, counts); {
	case n <= logLines:
		a.log.Warn("refused", "what", what, "who", c.String(), "from", c.From, "reason", string(reason), "why", text)
	case n == logLines+1:
		a.log.Warn("too many refusals: further ones of this kind are only counted, for up to a minute", "reason", string(reason))
	}
	return &Denied{Reason: reason, Text: text}
}
