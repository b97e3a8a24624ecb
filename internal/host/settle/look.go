package settle

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// If the node can reach neither the NFS server nor the mount, it relies on the state of the kernel's NFS client:
//
//   - If the kernel shows an outage, the lock stays held, as in any outage.
//   - Otherwise the lock moves when the kernel has no unanswered call to that server, or after five minutes.
//   - Before Linux 5.14, the node cannot see these calls, so it always waits for five minutes. It also cannot tell a
//     stopped NFS service from a firewall.

const (
	// patience is how long a server or a connection may be slow before that counts as an outage.
	patience = 5 * time.Second
	// manyTimeouts in a row take TCP at least three seconds. Fewer are ordinary on a lossy link.
	manyTimeouts = 4
	// secondTry is when a server is asked again. TCP would repeat a lost SYN only after a second.
	secondTry = 250 * time.Millisecond
	// pollPause is the pause between two readings of the kernel's tables.
	pollPause = 100 * time.Millisecond
)

// A server is an NFS server that speaks TCP.
type server struct {
	address netip.AddrPort
	device  string // one of its file systems that may be asked, or ""
}

// health is the result of one look at a server.
type health int

const (
	unknown  health = iota // an outage and a firewall would look the same
	troubled               // calls of the kernel do not get through
	unneeded               // the server does not answer this process, but the kernel has no call for it
	healthy
)

// look examines the connections first, because a repair soon wipes out their signs of an outage.
func (h *Host) look(ctx context.Context, s server) health {
	found := troubled
	advance := h.connectionsAdvance(ctx, s.address)
	if advance {
		found = h.probe(ctx, s)
	}
	switch found {
	case healthy:
		// After an outage, the kernel pauses before it connects again.
		connected := eventually(ctx, func() bool { return h.kernel.queue(s.address.Addr()) != queueStuck })
		if !connected {
			found = unknown
		}
	case unknown:
		switch h.kernel.queue(s.address.Addr()) {
		case queueStuck:
			found = troubled
		case queueEmpty:
			found = unneeded
		}
	}
	if found == troubled {
		h.noteTrouble(s.address)
	}
	return found
}

// connectionsAdvance waits until each connection that lags now has made progress. On a busy link, there may be no
// moment at which none lags.
func (h *Host) connectionsAdvance(ctx context.Context, address netip.AddrPort) bool {
	lagging := h.kernel.lagging(address)
	if slices.ContainsFunc(lagging, func(c connection) bool { return c.timeouts >= manyTimeouts }) {
		return false
	}
	return len(lagging) == 0 || eventually(ctx, func() bool {
		lagging = slices.DeleteFunc(h.kernel.lagging(address), func(now connection) bool {
			return !slices.ContainsFunc(lagging, now.isNoFurtherThan)
		})
		return len(lagging) == 0
	})
}

// eventually reports whether a condition comes true within the patience.
func eventually(ctx context.Context, condition func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for !condition() {
		err := ctxtime.Sleep(ctx, pollPause)
		if err != nil {
			return false
		}
	}
	return true
}

// probe calls the server. If no answer comes soon, it also asks through the mount, since a firewall may admit only the kernel.
func (h *Host) probe(ctx context.Context, s server) health {
	var tries sync.WaitGroup
	defer tries.Wait()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	ways := []func(context.Context, server) health{h.callDirectly, h.callDirectly, h.callThroughMount}
	results := make(chan health, len(ways))
	for i, way := range ways {
		tries.Go(func() {
			found := unknown
			err := ctxtime.Sleep(ctx, time.Duration(min(i, 1))*secondTry)
			if err == nil {
				found = way(ctx, s)
			}
			results <- found
		})
	}
	verdict := unknown
	for range ways {
		switch <-results {
		case healthy:
			return healthy
		case troubled:
			verdict = troubled
		}
	}
	return verdict
}

func (h *Host) callDirectly(ctx context.Context, s server) health {
	if !s.address.IsValid() {
		return unknown
	}
	err := h.kernel.ping(ctx, s.address)
	if err != nil {
		return unknown
	}
	return healthy
}

func (h *Host) callThroughMount(ctx context.Context, s server) health {
	if s.device == "" {
		return unknown
	}
	err := call(ctx, h.asks, s.device)
	switch {
	case err == nil:
		return healthy
	case errors.Is(err, netfs.ErrNoAnswer), errors.Is(err, context.DeadlineExceeded):
		return troubled
	}
	return unknown
}
