package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pace"
)

// bulk paces the reads whose cost grows with the table. There are two gates, because a comparison may
// bring a missed grant, and must not wait for listings.
type bulk struct {
	hosts    *pace.Gate // what concerns one host: comparisons, and the list of its holds
	listings *pace.Gate // the whole table
}

func newBulk() bulk {
	// A single listing runs at full speed.
	return bulk{hosts: pace.New(20 * time.Millisecond), listings: pace.New(time.Second)}
}

// Listings is the gate for the listings of the client port and the HTTP port.
func (n *Node) Listings() *pace.Gate { return n.bulk.listings }

// comparison paces an answerer that reads the replica, and makes its read linearizable. A question
// that is repeated while it waits is worked on once.
func (srv *server) comparison(method byte, read answerer) answerer {
	return func(ctx context.Context, payload []byte) ([]byte, error) {
		_, err := srv.CatchUp(ctx)
		if err != nil {
			return nil, err
		}
		return srv.bulk.hosts.Share(ctx, string(method)+string(payload), func() ([]byte, error) { return read(ctx, payload) })
	}
}

// answerTable answers peerwire.AskTable. All nodes that wait for the table get the same copy.
func (srv *server) answerTable(ctx context.Context, payload []byte) ([]byte, error) {
	if stale := len(payload) == 1 && payload[0] == 1; !stale {
		_, err := srv.CatchUp(ctx)
		if err != nil {
			return nil, err
		}
	}
	return srv.bulk.listings.Share(ctx, "table", func() (b []byte, err error) {
		_, snap := srv.replica.Capture()
		err = snap.Encode(func(chunk []byte) error { b = append(b, chunk...); return nil })
		return b, err
	})
}
