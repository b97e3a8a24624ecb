package fsm

import (
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// mayBe reports whether nothing shows that two known computers differ. Copies of an image may share a system.
func mayBe(c schema.Computer, other schema.Computer) bool {
	cardsDiffer := c.Cards != other.Cards && c.Cards != "" && other.Cards != ""
	return c.System == other.System && !cardsDiffer
}

// drainsOf yields the index of each drain that covers a known computer, with that computer's record.
func drainsOf(p schema.Pauses, records schema.Hosts) iter.Seq2[int, *schema.Host] {
	return func(yield func(int, *schema.Host) bool) {
		if len(p) == 0 {
			return
		}
		for _, h := range records {
			if h.Computer.System == "" {
				continue
			}
			for _, i := range append(p.Covering(nil, h.Host), p.Covering(nil, h.Alias)...) {
				if p[i].Scope == schema.ScopeHost && !yield(i, h) {
					return
				}
			}
		}
	}
}

// noteDrained lets the pause i remember the computer that has its name now. A connected one counts before others.
func (m *Machine) noteDrained(i int) {
	var found *schema.Host
	for _, h := range drainsOf(m.pauses[i:i+1], m.records) {
		if found == nil || h.State == schema.HostConnected {
			found = h
		}
	}
	if found != nil && m.format >= schema.FormatDrainedComputers {
		m.pauses = slices.Clone(m.pauses)
		m.pauses[i].Computer = schema.Computer{System: found.Computer.System, Cards: found.Computer.Cards}
	}
}

// completeDrains gives the drains that know no computer yet the one that these records describe.
func (m *Machine) completeDrains(records schema.Hosts) {
	for i := range drainsOf(m.pauses, records) {
		if m.format >= schema.FormatDrainedComputers && m.pauses[i].Computer.System == "" {
			m.noteDrained(i)
		}
	}
}

// InheritedDrains returns the names of the drains whose own computer is not connected, while another one is, under that name.
func (m *View) InheritedDrains() (names []string) {
	own, other := make([]bool, len(m.pauses)), make([]bool, len(m.pauses))
	for i, h := range drainsOf(m.pauses, m.records) {
		if was := m.pauses[i].Computer; was.System != "" && h.State == schema.HostConnected {
			own[i], other[i] = own[i] || mayBe(was, h.Computer), other[i] || !mayBe(was, h.Computer)
		}
	}
	for i, p := range m.pauses {
		if other[i] && !own[i] {
			names = append(names, p.Name)
		}
	}
	return names
}
