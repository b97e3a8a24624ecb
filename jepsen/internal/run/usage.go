package run

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// usageTries is how many times a node is asked, since it may answer slowly on a busy machine.
const usageTries = 5

// usage asks all nodes for their numbers of goroutines and open files. It leaves out nodes that
// do not answer.
func (s *session) usage(ctx context.Context) map[string]db.Usage {
	all := map[string]db.Usage{}
	for _, n := range s.cluster.Nodes {
		for range usageTries {
			if u, err := n.Usage(ctx); err == nil {
				all[n.Name] = u
				break
			}
			if ctxtime.Sleep(ctx, lookEvery) != nil {
				break
			}
		}
	}
	return all
}

// settleTime is how long nodes may take to free the goroutines and files of clients that have
// stopped. A node needs some seconds to notice that a connection was cut.
const settleTime = 12 * time.Second

// growth compares each node's goroutines and open files with the numbers from before the clients
// started. It repeats the count until no node has too many, or until settleTime has passed.
func (s *session) growth(ctx context.Context, before map[string]db.Usage) (list []check.Growth) {
	for until := time.Now().Add(settleTime); ; {
		after := s.usage(ctx)
		list = list[:0]
		large := false
		for _, n := range s.cluster.Nodes {
			a, b := before[n.Name], after[n.Name]
			g := check.Growth{Node: n.Name, Goroutines: [2]int{a.Goroutines, b.Goroutines}, Files: [2]int{a.Files, b.Files}}
			large = large || g.Large()
			list = append(list, g)
		}
		if !large || !time.Now().Before(until) || ctxtime.Sleep(ctx, lookEvery) != nil {
			return list
		}
	}
}
