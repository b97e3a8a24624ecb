package orders

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// Askers lets the leader find nodes that have stopped asking about an open order. For each node
// of the order, it notes the time of the last question. Until a node's first question, it uses
// the time when [Askers.Silent] first saw the order.
//
// This covers a network that works in one direction only. A node's messages reach the leader, but
// the answers are lost. The node then thaws, and cannot report that because it knows no leader. For
// the same reason it stops asking. A node thaws when its last answered question is one Config.Grace
// old. So a node that has been silent for twice that time has certainly thawed.
type Askers struct {
	mu sync.Mutex
	at map[asker]time.Time
}

type asker struct {
	order fsm.OrderID
	node  fsm.Incarnation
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
func (a *Askers) Silent(open []*fsm.Order, span time.Duration) (ends []fsm.OrderEnd) {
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
			ends = append(ends, fsm.OrderEnd{Order: o.ID, By: who, Reason: fsm.OrderNodeAway})
		}
	}
	a.at = at
	return ends
}
