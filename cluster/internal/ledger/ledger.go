// Package ledger applies the rule of package share to the tables that each node has for itself.
package ledger

import (
	"errors"
	"sync"

	"github.com/lockerd/lockerd/internal/rules/share"
)

// A Ledger counts the entries of one table by user. It is safe for concurrent use. A nil Ledger has no bound.
type Ledger struct {
	table string
	bound int64

	mu     sync.Mutex
	counts share.Counts
}

// New returns the Ledger of an empty table.
func New(table string, bound int64) *Ledger { return &Ledger{table: table, bound: bound} }

// Take counts one more entry for a user, or says why there is no room.
func (l *Ledger) Take(user string) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.counts.Fits(user, 1, l.bound) {
		return errors.New(l.counts.Refusal(l.table+" of a node", user, "end some"))
	}
	l.counts.Add(user, 1)
	return nil
}

// Force counts one more entry for a user, even beyond the user's share.
func (l *Ledger) Force(user string) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts.Add(user, 1)
}

// Return undoes a Force or a successful Take.
func (l *Ledger) Return(user string) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts.Add(user, -1)
}

// Fill says how full the table is.
func (l *Ledger) Fill() share.Fill {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts.Fill(l.table, l.bound)
}
