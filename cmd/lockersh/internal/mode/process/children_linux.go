package process

import (
	"time"

	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/pidprobe"
)

// children are the processes that keep a script's lock after its end, by the same rule as in the node.
type children struct {
	claim   family.Claim
	picture family.Picture
	known   []pidprobe.Process
}

// newChildren follows the processes that the shells have started since a time on locker.Clock. The time 0 stands for now.
func newChildren(shells lineage, since time.Duration) *children {
	idOf := func(p pidprobe.Process) family.ID { return family.ID{PID: p.PID, Start: p.Start} }
	c := &children{claim: family.Claim{Holder: family.Find(idOf(shells[0])), Since: family.Now(), IsScript: true}}
	if since != 0 {
		c.claim.Since = family.At(since)
	}
	for _, p := range shells[1:] {
		c.claim.Takers = append(c.claim.Takers, idOf(p))
	}
	return c
}

// follow returns the living children, and the subshells that took the lock. After a failed look, it repeats its last answer.
func (c *children) follow() []pidprobe.Process {
	if c.claim.Holder == nil {
		return nil
	}
	claims := []*family.Claim{&c.claim}
	snapshot, err := c.picture.Look(claims)
	if err != nil {
		return c.known
	}
	c.picture.Update(snapshot, claims)
	c.known = nil
	for p := range c.picture.AllKeepers(&c.claim) {
		c.known = append(c.known, pidprobe.Process{PID: p.PID, Start: p.Start})
	}
	return c.known
}
