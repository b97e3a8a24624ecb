package orders

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Askers lets the leader detect nodes that have gone silent during an order. A node that has a part
// in an open order keeps asking the leader for the order's state (see [Duties]). Askers records
// when each node last asked. If a node has not asked yet, its silence counts from the time when
// [Askers.Silent] first saw the order.
//
// Suppose that the network works in one direction only: a node's messages reach the leader, but the
// leader's heartbeats do not reach the node. The leader still counts the node as connected. The
// node, however, knows no leader, so it stops asking. When it has had no answer for Config.Grace,
// it thaws its host, but cannot report the thaw. So if a node has been silent for twice Config.Grace,
// the leader can be sure that the node has thawed.
type Askers struct {
	mu sync.Mutex
	at map[asker]time.Time
}

type asker struct {
	order schema.OrderID
	node  schema.Incarnation
}

// Asked notes that a node has asked the questions in list. The leader calls it just before it
// answers them.
func (a *Askers) Asked(list []Word) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, w := range list {
		// Note only orders and nodes that Silent has seen, so that made-up questions take no
		// memory.
		if k := (asker{w.Order, w.Node}); !a.at[k].IsZero() {
			a.at[k] = time.Now()
		}
	}
}

// Silent returns an OrderEnd for each open order that has a silent node. A node is silent if
// more time than span has passed since its last question about the order. Silent also forgets
// the orders that are over.
func (a *Askers) Silent(open []*schema.Order, span time.Duration) (ends []schema.OrderEnd) {
	a.mu.Lock()
	defer a.mu.Unlock()
	at := make(map[asker]time.Time)
	for _, o := range open {
		if o.IsOver() {
			continue
		}
		who := ""
		for _, p := range o.Parts {
			k := asker{o.ID, p.Node}
			last, met := a.at[k]
			if !met {
				last = time.Now()
			}
			at[k] = last
			if who == "" && time.Since(last) > span {
				who = p.Name
			}
		}
		if who != "" {
			ends = append(ends, schema.OrderEnd{Order: o.ID, By: who, Reason: schema.OrderNodeAway})
		}
	}
	a.at = at
	return ends
}
