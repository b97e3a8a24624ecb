package fsm

import (
	"errors"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Hosts returns the leader's records.
func (m *View) Hosts() schema.Hosts { return m.records }

// TallyOf counts the claims of one origin. It returns the zero value if there are none.
func (m *View) TallyOf(o schema.Origin) schema.Tally {
	list, found := m.origins[o]
	if !found {
		return schema.Tally{}
	}
	return list.Tally
}

func (m *Machine) noteHosts(c schema.NoteHosts) schema.Result {
	list, renamed := slices.Clone(m.records), false
	for _, o := range c.Drop {
		if i, ok := list.Search(o); ok {
			renamed = renamed || list[i].Below
			list = slices.Delete(list, i, i+1)
		}
	}
	var set schema.Hosts
	for _, h := range c.Set {
		set = append(set, &h)
		renamed = renamed || !slices.Equal(list.Find(h.Origin).SiteNames(), h.SiteNames())
		if i, ok := list.Search(h.Origin); ok {
			list[i] = &h
		} else if len(list) < schema.MaxHosts {
			list = slices.Insert(list, i, &h)
		}
	}
	m.records = list
	m.completeDrains(set)
	if renamed {
		m.updateSites()
	}
	return schema.Result{}
}

func (m *Machine) forget(c schema.Forget) schema.Result {
	// The waiters come first, so the end of a run cannot skip a waiter that is still in this list.
	for _, cl := range m.claimsFrom(c.Origins) {
		switch h := cl.hold; {
		case h == nil:
			m.loseWaiter(cl, schema.CauseBroken)
		case h.Fence > c.Fence, m.Hold(h.Fence) == nil: // an order may have ended it with an earlier hold
		case h.Resumed != nil && h.Ending == nil:
			m.suspendHold(cl, h.Resumed, schema.CauseProcessGone)
		case c.Wait && h.MayWork(m.now) && !(h.IsAwaited() && h.Pin.Pinned): // no time would end such a hold
			updated := *h
			updated.Notice = max(h.Notice, 1) // only a hold with a Notice can be ending
			m.replaceHold(cl, &updated)
			m.noticeBreak(cl, c.By, false)
		default:
			m.endHold(cl, schema.CauseBroken, c.By)
		}
	}
	m.grantWaiters()
	return schema.Result{}
}

func (m checker) checkRecords() error {
	for i, h := range m.records {
		if m.format < schema.FormatHosts || i > 0 && m.records[i-1].Compare(h.Origin) >= 0 {
			return errors.New("I24: a host is repeated, out of order, or in a table of an earlier format")
		}
	}
	return nil
}

func readRecords(r *wire.Reader, m *Machine) {
	if m.format >= schema.FormatHosts {
		for range r.Count(schema.MaxHosts, schema.LeastHost, "hosts") {
			m.records = append(m.records, new(schema.ReadHost(r)))
		}
	}
	m.sites = m.findSites()
}
