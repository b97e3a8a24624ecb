package locker

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
)

// The servers are not sized for a connection from every job. So a client whose list begins with
// localhost or a socket treats that node as its home. It is patient with its home, and
// returns when the node works again.
//
// The home's answer may be 5 s late, instead of 250 ms. A client that has left its home returns within a minute once
// that node works.

// A client that is away checks its home after a random time between these bounds.
const (
	minHomePause = 5 * time.Second
	maxHomePause = 20 * time.Second
)

// renewalShares divides the limit of a hold. One renewal makes two requests, so a silent home costs an eighth of that time.
const renewalShares = 16

// home is the node of the client's own host.
type home struct {
	name string // empty if the client has none

	mu  sync.Mutex
	due time.Time // of the next check; zero while the client is at home
}

// checkIsDue advances the schedule of the checks, and reports whether one should start.
func (h *home) checkIsDue(away bool) (due bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch due = away && hasPassed(h.due); {
	case !away:
		h.due = time.Time{}
	case due || h.due.IsZero():
		h.due = time.Now().Add(minHomePause + rand.N(maxHomePause-minHomePause))
	}
	return due
}

// isAway reports whether the client has a home, and at is another server.
func (l *Locker) isAway(at endpoint) bool { return l.home.name != "" && at.Name != l.home.name }

// seekHome reports whether the client should leave a server for its home. Now and then it starts a
// check, which ends within AnswerTime, and puts a working home first in the list again.
func (l *Locker) seekHome(at endpoint) (leave bool) {
	if !l.isAway(at) {
		return false
	}
	away := l.isAway(l.servers.first())
	due := l.home.checkIsDue(away)
	if due {
		go l.checkHome()
	}
	return !away
}

func (l *Locker) checkHome() {
	ctx, cancel := context.WithTimeout(context.Background(), AnswerTime)
	defer cancel()
	at := endpoint{Name: l.home.name}
	err := l.readAt(ctx, at)
	if err == nil {
		l.servers.Promote(at)
	}
}

// homePatience returns how long a silent home keeps the client from other servers. It leaves them
// time before the end of ctx, and before the next renewal.
func (l *Locker) homePatience(ctx context.Context) time.Duration {
	if l.home.name == "" {
		return 0
	}
	patience := l.opts.timesUnder(l.MoveAfter()).HomePatience(seek.LocalPatience)
	if l.opts.RenewsLimit && l.opts.HoldLimit > 0 {
		patience = min(patience, l.opts.HoldLimit/renewalShares)
	}
	if end, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(end)/2)
	}
	return patience
}

// ErrNodeDown accompanies an [ErrElsewhere] that may pass: the list of servers begins with localhost or a
// socket, but that node does not answer. It may be restarting.
var ErrNodeDown = errors.New("the node of this host does not answer")
