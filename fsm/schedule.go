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
func (k *runClerk) scheduleBound() int {
	if k.memory == 0 {
		return schema.MaxSchedules
	}
	return int(share.Bound(share.Schedules, k.memory))
}

// schedule makes sure that the table can remember the run of a request with Once. If there is no room,
// it returns the reason to refuse the request.
func (k *runClerk) schedule(a *schema.Acquire) (refusal string) {
	k.sweepForJob(a)
	h := k.histories.get(a.Locks[0])
	switch {
	case h.window != 0:
	case k.memory == 0:
		refusal = k.roomWithoutShares()
	default:
		h.user = a.UserName()
		refusal = k.roomInShare(h.user)
	}
	if refusal == "" && a.Once > h.window {
		h.window = a.Once
		k.histories.put(h)
	}
	if refusal != "" {
		return refusal
	}
	return k.admitJob(h.name, k.onceNameOfRequest(a))
}

func (k *runClerk) roomInShare(user string) (refusal string) {
	hs, bound := k.histories, int64(k.scheduleBound())
	if !hs.users.Fits(user, 1, bound) && k.now >= hs.nextSweep {
		hs.nextSweep = k.now + sweepEvery
		k.sweepSchedules()
	}
	if hs.users.Fits(user, 1, bound) {
		return ""
	}
	return hs.users.Refusal("names of --once", user, "use fewer lock names or shorter windows")
}

func (k *runClerk) roomWithoutShares() (refusal string) {
	if k.histories.schedules() >= schema.MaxSchedules {
		k.sweepSchedules()
	}
	switch {
	case k.histories.schedules() < schema.MaxSchedules:
		return ""
	case k.format >= schema.FormatQueues:
		return fmt.Sprintf("the cluster remembers %d other locks that run once, and has no room for a new name: use fewer names or shorter windows", schema.MaxSchedules)
	}
	return fmt.Sprintf("%d other locks have run once within their windows, and the cluster cannot remember more: use fewer names or shorter windows", schema.MaxSchedules)
}

// sweepSchedules forgets all schedules that mayForget allows.
func (k *runClerk) sweepSchedules() {
	all := k.histories.unsorted()
	k.establish(all)
	for _, h := range all {
		if h.window != 0 && k.mayForget(h, k.ago(0)) {
			k.histories.forgetSchedule(h)
		} else if len(h.jobs) > 1 {
			k.sweepJobs(new(*h))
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
func (k *runClerk) neededSchedules(now schema.Millis) []*history {
	at, idle := k.ago(0), max(now, k.now)-k.now
	at.Table += idle
	if at.Unix != 0 {
		at.Unix += idle
	}
	return slices.DeleteFunc(k.histories.unsorted(), func(h *history) bool { return h.window == 0 || k.mayForget(h, at) })
}

func (m *Machine) dropSchedules(c schema.DropSchedules) schema.Result {
	chosen := m.runClerk().dropIdle(c)
	var locks names
	for _, name := range chosen {
		locks.add(name)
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

// dropIdle forgets the selected schedules whose locks are not in use, unless c is a dry run. It returns their locks, sorted.
func (k *runClerk) dropIdle(c schema.DropSchedules) (locks []string) {
	chosen := slices.DeleteFunc(k.histories.unsorted(), func(h *history) bool {
		otherUser := c.User != "" && h.user != c.User
		return h.window == 0 || otherUser || !strings.HasPrefix(h.name, c.Prefix) || k.table.IsInUse(h.name)
	})
	slices.SortFunc(chosen, func(a, b *history) int { return cmp.Compare(a.name, b.name) })
	for _, h := range chosen {
		locks = append(locks, h.name)
		if !c.DryRun {
			k.histories.forgetSchedule(h)
		}
	}
	return locks
}
