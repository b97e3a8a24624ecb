package main

import (
	"context"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// warnOfOuterFailover warns if the outer hold g of --reentrant can fail over, although our --files are on the
// network file system at mount. Only its own lockersh can pin a hold.
func (s *runState) warnOfOuterFailover(g *client.Grant, mount string) {
	if mount == "" || s.opt.AcceptLateWrites {
		return
	}
	l, err := client.New(s.locker)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), explainTime)
	defer cancel()
	holds, _ := holders(ctx, l, g.Locks) // a warning is not worth a failure of the command
	for _, h := range holds {
		knowsOfWrites := explain.Facts(api.Hold(h)).Writes.Kind != ""
		if h.Fence == g.Fence && h.Failover > 0 && !knowsOfWrites {
			s.notice("the outer hold can fail over while writes to %s are pending; give --files to the outer lockersh too", transport.Printable(mount))
			return
		}
	}
}
