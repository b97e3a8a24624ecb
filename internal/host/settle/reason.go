package settle

import (
	"context"
	"strings"
	"sync/atomic"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// A Wait says why [Host.Await] has not returned.
type Wait struct {
	Server    string // the name or address of the file server, if it is known
	Recovered bool   // the server has had an outage, and the kernel gets time to repeat its calls
	AllMounts bool   // a sync of all file systems is under way
	Failure   string // why that sync has failed before
}

// reason is the latest Wait of a waiter.
type reason struct{ latest atomic.Pointer[Wait] }

func (r *reason) set(w Wait) { r.latest.Store(&w) }

// report runs until ctx ends.
func (r *reason) report(ctx context.Context, tell func(Wait)) {
	var told *Wait
	for ctxtime.Sleep(ctx, netfs.SlowTime) == nil {
		now := r.latest.Load()
		if now != nil && (told == nil || *now != *told) {
			told = now
			tell(*now)
		}
	}
}

// serverName returns the host of a source such as filer:/export, and any other source as it is.
func serverName(m fact.Mount) string {
	name, _, _ := strings.Cut(m.Source, ":/")
	return name
}
