package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// intern makes p use the table's own copies of its host name and boot, if there are any. Without
// intern, a million claims of one host would keep a million copies.
func (m *Machine) intern(p schema.Process) schema.Process {
	if list := m.origins[p.Origin()]; list.head != nil {
		p.Host, p.Boot = list.Host, list.Boot
	}
	return p
}

// endsWith reports whether the claim ends with the process p. Start and Boot are compared only if
// both the claim and p have them.
func (c *claim) endsWith(p schema.Process) bool {
	q, ok := c.process()
	return ok && ident.Parse(q).MayBe(ident.Parse(p))
}

// ByProcess returns the autounlock holds of a process, sorted by fence, and its autounlock
// waiters, sorted by ticket.
func (m *View) ByProcess(name string, pid int32) ([]*schema.Hold, []*schema.Wait) {
	return m.onHost(name, func(p schema.Process) bool { return p.PID == pid })
}

// OnHost returns the autounlock holds and waiters of all processes of a host, sorted as in
// [View.ByProcess].
func (m *View) OnHost(name string) ([]*schema.Hold, []*schema.Wait) {
	return m.onHost(name, func(schema.Process) bool { return true })
}

// onHost visits every origin, and every claim of the host. No command needs it, so it has no index.
func (m *View) onHost(name string, match func(schema.Process) bool) ([]*schema.Hold, []*schema.Wait) {
	var all []*claim
	for _, o := range m.FindOrigins(func(o schema.Origin) bool { return o.Host == name }) {
		for c := m.origins[o].head; c != nil; c = c.originNext {
			if p, ok := c.process(); ok && match(p) {
				all = append(all, c)
			}
		}
	}
	return m.split(all)
}

func (m *View) split(all []*claim) (holds []*schema.Hold, waits []*schema.Wait) {
	slices.SortFunc(all, byAge)
	for _, c := range all {
		if c.hold != nil {
			holds = append(holds, m.lend(c))
		} else {
			waits = append(waits, c.wait)
		}
	}
	return holds, waits
}
