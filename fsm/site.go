package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) findSites() schema.Sites { return schema.SitesOf(m.records, m.format) }

// Sites returns what the table knows of the hosts of containers.
func (m *View) Sites() schema.Sites { return m.sites }

// undrainNameless puts back the waiters that only the formats below FormatNameless count as drained.
func (m *Machine) undrainNameless() {
	m.sites = m.findSites()
	m.revisit(m.waits.claims...)
	m.requeue(m.waiters(func(c *claim) bool { return c.aside && !m.belongsAside(c.wait) })...)
	m.requeueParts(m.returningParts(m.waiters(func(c *claim) bool { return c.absent })...))
	m.grantWaiters()
}

// updateSites follows a change of the records or of the format. A drain then covers other waiters.
func (m *Machine) updateSites() {
	before := m.sites
	m.sites = m.findSites()
	if len(m.pauses) == 0 {
		return
	}
	drained := m.FindOrigins(func(o schema.Origin) bool { return !before.Drains(m.pauses, o) && m.sites.Drains(m.pauses, o) })
	freed := m.FindOrigins(func(o schema.Origin) bool { return before.Drains(m.pauses, o) && !m.sites.Drains(m.pauses, o) })
	if len(drained)+len(freed) > 0 {
		m.beginDrain(drained)
		m.endDrain(freed)
		m.grantWaiters()
	}
}
