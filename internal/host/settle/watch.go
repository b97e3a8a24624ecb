package settle

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

const (
	// briefCalm lets TCP notice the loss of a call that was sent just before the kill. It also lets the server finish
	// a call that has arrived. The kill may have removed that call from our queues, so empty queues prove nothing.
	briefCalm = time.Second
	// LongCalm follows an outage. It covers a server's grace period of 90 s, and the client's pause of 15 s before its next try.
	LongCalm = 2 * time.Minute
	// lookPause is the longest pause between two looks.
	lookPause = 5 * time.Second
)

// A watch is the part of a waiter that concerns one server.
type watch struct {
	server
	name           string
	mayBeUnrelated bool // the job may never have used the server
	unknownSince   time.Time
}

// awaitCalm watches the servers for at least this long, and until LongCalm after their last trouble. It reports whether
// it had to wait longer. It also returns when ctx ends.
func (w *waiter) awaitCalm(ctx context.Context, least time.Duration) (hadTrouble bool) {
	if len(w.watches) > 0 && least > 0 {
		w.reason.set(Wait{Server: w.watches[0].name})
	}
	for end := time.Now().Add(least); len(w.watches) > 0 && ctx.Err() == nil; {
		isLast := !time.Now().Before(end)
		obstacle := w.lookAtAll(ctx)
		pause := time.Until(end)
		switch {
		case obstacle != nil:
			w.reason.set(*obstacle)
			hadTrouble, pause = true, lookPause-time.Since(w.origin)%lookPause
		case isLast:
			return hadTrouble
		}
		_ = ctxtime.Sleep(ctx, pause) // the loop's condition looks at ctx
	}
	return hadTrouble
}

// lookAtAll returns nil if all servers are calm.
func (w *waiter) lookAtAll(ctx context.Context) *Wait {
	if time.Since(w.began) >= doubtTime {
		w.watches = slices.DeleteFunc(w.watches, func(s *watch) bool { return s.mayBeUnrelated })
	}
	var looks []*batch[health]
	for _, s := range w.watches {
		looks = append(looks, w.looks.join(s.server))
	}
	var away, recovered *Wait
	for i, s := range w.watches {
		found, err := looks[i].await(ctx)
		if err != nil {
			return nil
		}
		if found == healthy && !s.unknownSince.IsZero() { // so it was an outage, and no firewall
			w.noteTrouble(s.address)
		}
		if found != unknown {
			s.unknownSince = time.Time{}
		} else if s.unknownSince.IsZero() {
			s.unknownSince = time.Now()
		}
		switch {
		case found == troubled, found == unknown && time.Since(s.unknownSince) < doubtTime:
			away = cmp.Or(away, &Wait{Server: s.name})
		case w.hadTroubleLately(s.address):
			recovered = cmp.Or(recovered, &Wait{Server: s.name, Recovered: found == healthy})
		}
	}
	return cmp.Or(away, recovered)
}

func (h *Host) noteTrouble(address netip.AddrPort) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.troubledAt[address] = time.Now()
}

func (h *Host) hadTroubleLately(address netip.AddrPort) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Since(h.troubledAt[address]) < LongCalm
}
