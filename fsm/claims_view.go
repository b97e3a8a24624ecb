package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// Claims has the holds and the waiters of a table at one moment. Like a [Snapshot], it is immutable.
type Claims struct{ part Snapshot }

// SnapshotOfClaims is like [View.Snapshot], but its cost does not grow with the results and the histories.
func (m *View) SnapshotOfClaims() *Claims {
	return &Claims{Snapshot{holds: m.holds.share(), waits: m.waits.share()}}
}

// Holds is like [Snapshot.Holds].
func (c *Claims) Holds() []*schema.Hold { return c.part.Holds() }

// UnsortedHolds is like Holds, for a caller that wants only a few of them.
func (c *Claims) UnsortedHolds() []*schema.Hold { return c.part.holds.values() }

// Waits is like [Snapshot.Waits].
func (c *Claims) Waits() []*schema.Wait { return c.part.Waits() }

// UnsortedWaits is like [Claims.UnsortedHolds].
func (c *Claims) UnsortedWaits() []*schema.Wait { return c.part.waits.values() }
