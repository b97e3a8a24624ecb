package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// formatSites is the first format in which a node's name covers its containers.
const formatSites = 8

// formatNameless is the first format in which a process without a host name runs on no site. Its claims are not
// indexed by origin, so the beginning and the end of a drain do not find them.
const formatNameless = 10

// Sites says on which host a container runs. It follows from the [Host] records of the nodes that watch
// containers, and is never changed. It is empty below format 8.
type Sites struct {
	names map[string][]string // of the nodes, by boot id

	needsHost bool // see formatNameless
}

// siteNames returns the names that cover the containers of a record's boot, the fuller one first.
func (h *Host) siteNames() []string {
	if h == nil || !h.Below || h.BootID() == "" {
		return nil
	}
	return slices.DeleteFunc([]string{h.Alias, h.Host}, func(name string) bool { return name == "" })
}

func (m *Machine) findSites() Sites { return sitesOf(m.records, m.format) }

// sitesOf returns the sites that the records describe in a format.
func sitesOf(records Hosts, format uint64) (s Sites) {
	if format < formatSites {
		return s
	}
	s.needsHost = format >= formatNameless
	for _, h := range records {
		for _, name := range h.siteNames() {
			if s.names == nil {
				s.names = make(map[string][]string, len(records))
			}
			s.names[h.BootID()] = append(s.names[h.BootID()], name)
		}
	}
	return s
}

// Around returns the names of the host on which an origin runs under a name of its own, or nil. The caller
// must not change the list.
func (s Sites) Around(o Origin) []string {
	boot := ident.ParseBoot(o.Boot)
	names := s.names[boot.ID()]
	nameless := s.needsHost && o.Host == ""
	if nameless || boot.ByName() || slices.ContainsFunc(names, func(name string) bool { return ident.SameHost(name, o.Host) }) {
		return nil
	}
	return names
}

// HostOf returns the first name of [Sites.Around], or "".
func (s Sites) HostOf(o Origin) string {
	if names := s.Around(o); names != nil {
		return names[0]
	}
	return ""
}

// Means is like [MeansHost], but the name of a host also means its containers.
func (s Sites) Means(typed string, o Origin) bool {
	means := func(host string) bool { return ident.MeansHost(typed, host) }
	return means(o.Host) || slices.ContainsFunc(s.Around(o), means)
}

// Covering is like [Pauses.Covering], but the drain of a host also covers its containers.
func (s Sites) Covering(p Pauses, locks []string, o Origin) []int {
	if len(p) == 0 {
		return nil
	}
	found := p.Covering(locks, o.Host)
	for _, name := range s.Around(o) {
		for _, i := range p.Covering(nil, name) {
			if !slices.Contains(found, i) {
				found = append(found, i)
			}
		}
	}
	return found
}

func (s Sites) drains(p Pauses, o Origin) bool { return s.Covering(p, nil, o) != nil }

// Sites returns what the table knows of the hosts of containers.
func (m *Machine) Sites() Sites { return m.sites }

// undrainNameless puts back the waiters that only the formats below formatNameless count as drained.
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
	drained := m.FindOrigins(func(o Origin) bool { return !before.drains(m.pauses, o) && m.sites.drains(m.pauses, o) })
	freed := m.FindOrigins(func(o Origin) bool { return before.drains(m.pauses, o) && !m.sites.drains(m.pauses, o) })
	if len(drained)+len(freed) > 0 {
		m.beginDrain(drained)
		m.endDrain(freed)
		m.grantWaiters()
	}
}

// hasBoot reports whether a record of a host has this boot id.
func (s Sites) hasBoot(id string) bool { return s.names[id] != nil }
