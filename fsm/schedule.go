package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// sweepEvery limits how often the requests of a user without room make the table visit all schedules.
const sweepEvery = schema.Millis(1000)

// scheduleBound returns the number of schedules at which the table refuses new ones.
func (m *Machine) scheduleBound() int {
	if m.memory == 0 {
		return schema.MaxSchedules
	}
	return int(share.Bound(share.Schedules, m.memory))
}

// schedule makes sure that the table can remember the run of a request with Once. If there is no room,
// it returns the reason to refuse the request.
func (m *Machine) schedule(a *schema.Acquire) (refusal string) {
	m.sweepForJob(a)
	h := m.histories.get(a.Locks[0])
	switch {
	case h.window != 0:
	case m.memory == 0:
		refusal = m.roomWithoutShares()
	default:
		h.user = a.UserName()
		refusal = m.roomInShare(h.user)
	}
	if refusal == "" && a.Once > h.window {
		h.window = a.Once
		m.histories.put(h)
	}
	if refusal != "" {
		return refusal
	}
	return m.admitJob(h.name, m.onceNameOfRequest(a))
}

func (m *Machine) roomInShare(user string) (refusal string) {
	hs, bound := &m.histories, int64(m.scheduleBound())
	if !hs.users.Fits(user, 1, bound) && m.now >= hs.nextSweep {
		hs.nextSweep = m.now + sweepEvery
		m.sweepSchedules()
	}
	if hs.users.Fits(user, 1, bound) {
		return ""
	}
	return hs.users.Refusal("names of --once", user, "use fewer lock names or shorter windows")
}

func (m *Machine) roomWithoutShares() (refusal string) {
	if m.histories.schedules() >= schema.MaxSchedules {
		m.sweepSchedules()
	}
	switch {
	case m.histories.schedules() < schema.MaxSchedules:
		return ""
	case m.format >= schema.FormatQueues:
		return fmt.Sprintf("the cluster remembers %d other locks that run once, and has no room for a new name: use fewer names or shorter windows", schema.MaxSchedules)
	}
	return fmt.Sprintf("%d other locks have run once within their windows, and the cluster cannot remember more: use fewer names or shorter windows", schema.MaxSchedules)
}

// sweepSchedules forgets all schedules that mayForget allows.
func (m *Machine) sweepSchedules() {
	all := m.histories.unsorted()
	m.establish(all)
	for _, h := range all {
		if h.window != 0 && m.mayForget(h, m.ago(0)) {
			m.histories.forgetSchedule(h)
		} else if len(h.jobs) > 1 {
			m.sweepJobs(new(*h))
		}
	}
}

func (hs *histories) schedules() int { return int(hs.users.Total()) }

func (hs *histories) forgetSchedule(h *history) {
	delete(hs.byName, h.name)
	hs.users.Add(h.user, -h.weight())
	hs.further -= int(h.weight() - 1)
}

// assignUsers gives each schedule from the time without shares to the user of its last run.
func (hs *histories) assignUsers() {
	for _, old := range hs.unsorted() {
		if old.last != nil {
			h := *old
			h.user = ident.UserOf(h.last.Owner)
			hs.forgetSchedule(old)
			hs.put(h)
		}
	}
}

// neededSchedules returns the schedules that a sweep would keep, in no order. For now, see [Machine.Usage].
func (m *Machine) neededSchedules(now schema.Millis) []*history {
	at, idle := m.ago(0), max(now, m.now)-m.now
	at.Table += idle
	if at.Unix != 0 {
		at.Unix += idle
	}
	return slices.DeleteFunc(m.histories.unsorted(), func(h *history) bool { return h.window == 0 || m.mayForget(h, at) })
}

func (m *Machine) dropSchedules(c schema.DropSchedules) schema.Result {
	chosen := slices.DeleteFunc(m.histories.unsorted(), func(h *history) bool {
		otherUser := c.User != "" && h.user != c.User
		return h.window == 0 || otherUser || !strings.HasPrefix(h.name, c.Prefix) || m.locks.get(h.name) != nil
	})
	slices.SortFunc(chosen, func(a, b *history) int { return cmp.Compare(a.name, b.name) })
	var locks names
	for _, h := range chosen {
		locks.add(h.name)
		if !c.DryRun {
			m.histories.forgetSchedule(h)
		}
	}
	if !c.DryRun && len(chosen) > 0 {
		text := fmt.Sprint("names ", len(chosen))
		if c.User != "" {
			text += ", user " + c.User
		}
		m.notes = append(m.notes, schema.Note{Action: "unschedule", By: c.By, Lock: c.Prefix, Prefix: c.Prefix != "", Text: text}.Shortened())
	}
	return schema.Result{Place: len(chosen), Locks: locks.list}
}
