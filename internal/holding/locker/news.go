package locker

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

// news is what a server has last told a waiting Lock.
type news struct {
	holds []HoldInfo
	drain *api.Pause
	until time.Time // the next news is due by then
}

// Obstacles returns the holds of which the server has told a waiting [Locker.Lock], without sending a
// request. For each lock, that is one hold whose host is silent, or that may never end because it is unwatched.
// Otherwise it is one hold of a lock that only the processes of ended commands keep.
// If some holds await [Locker.ConfirmWrites], the list has all of these instead.
// If Options.Request is set, the list begins with the holds that Options.PID has of the locks. It has at most
// [transport.MaxNews] entries, each for one lock, and may be 15 s old.
//
// ok is false if Lock does not wait, if the server is one of IPC::Locker, or if its news is overdue.
func (l *Locker) Obstacles() (holds []HoldInfo, ok bool) {
	n := l.news.Load()
	if n == nil || hasPassed(n.until) {
		return nil, false
	}
	return slices.Clone(n.holds), true
}

// Drain returns the drain that holds back a waiting [Locker.Lock], without its counts. Like [Locker.Obstacles],
// it sends no request. ok is false if the server has told of none.
func (l *Locker) Drain() (drain api.Pause, ok bool) {
	n := l.news.Load()
	if n == nil || n.drain == nil || hasPassed(n.until) {
		return api.Pause{}, false
	}
	return *n.drain, true
}

// DrainMet returns the drain that held back the last [Locker.Lock] when it gave up, or nil.
func (l *Locker) DrainMet() *api.Pause { return l.drainMet.Load() }

func (a *attempt) wantedNews() transport.News {
	switch {
	case a.opts.Try:
		return transport.NewsNone
	case a.ownID:
		return transport.NewsDoubts
	}
	return transport.NewsOwn
}

// noteNews handles the lines "hold", "drained", "awaits_result" and "alive".
func (a *attempt) noteNews(c *conn, r transport.Reply) {
	switch r.Kind {
	case transport.ReplyAlive:
		a.heard.until = time.Now().Add(min(r.Within, maxCheckPause))
		a.drainMet.Store(a.heard.drain)
		a.news.Store(new(a.heard))
		c.overdue.postpone(a.heard.until)
		a.heard = news{}
	case transport.ReplyDrained:
		var drain api.Pause
		if json.Unmarshal([]byte(r.Text), &drain) == nil {
			a.heard.drain = &drain
			a.drainMet.Store(&drain)
		}
	case transport.ReplyAwaitsResult:
		a.awaitsResult.Store(r.AwaitsResult)
	default:
		var h HoldInfo
		err := json.Unmarshal([]byte(r.Text), &h)
		isSame := func(o HoldInfo) bool { return o.Fence == h.Fence && o.Lock == h.Lock }
		if err == nil && len(a.heard.holds) < transport.MaxNews && !slices.ContainsFunc(a.heard.holds, isSame) {
			a.heard.holds = append(a.heard.holds, h)
		}
	}
}
