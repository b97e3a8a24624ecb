package runs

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
func (k *Txn) scheduleBound() int {
	if k.Memory == 0 {
		return schema.MaxSchedules
	}
	return int(share.Bound(share.Schedules, k.Memory))
}

// Schedule makes sure that the table can remember the run of a request with Once. If there is no room,
// it returns the reason to refuse the request.
func (k *Txn) Schedule(a *schema.Acquire) (refusal string) {
	k.sweepForJob(a)
	h := k.histories.get(a.Locks[0])
	switch {
	case h.window != 0:
	case k.Memory == 0:
		refusal = k.roomWithoutShares()
	default:
		h.User = a.UserName()
		refusal = k.roomInShare(h.User)
	}
	if refusal == "" && a.Once > h.window {
		h.window = a.Once
		k.histories.put(h)
	}
	if refusal != "" {
		return refusal
	}
	return k.admitJob(h.Lock, k.onceNameOfRequest(a))
}

func (k *Txn) roomInShare(user string) (refusal string) {
	hs, bound := k.histories, int64(k.scheduleBound())
	if !hs.users.Fits(user, 1, bound) && k.Now >= hs.NextSweep {
		hs.NextSweep = k.Now + sweepEvery
		k.sweepSchedules()
	}
	if hs.users.Fits(user, 1, bound) {
		return ""
	}
	return hs.users.Refusal("names of --once", user, "use fewer lock names or shorter windows")
}

func (k *Txn) roomWithoutShares() (refusal string) {
	if k.histories.schedules() >= schema.MaxSchedules {
		k.sweepSchedules()
	}
	switch {
	case k.histories.schedules() < schema.MaxSchedules:
		return ""
	case k.Format >= schema.FormatQueues:
		return fmt.Sprintf("the cluster remembers %d other locks that run once, and has no room for a new name: use fewer names or shorter windows", schema.MaxSchedules)
	}
	return fmt.Sprintf("%d other locks have run once within their windows, and the cluster cannot remember more: use fewer names or shorter windows", schema.MaxSchedules)
}

// sweepSchedules forgets all schedules that mayForget allows.
func (k *Txn) sweepSchedules() {
	all := k.histories.All()
	k.establish(all)
	for _, h := range all {
		if h.window != 0 && k.mayForget(h, k.Ago(0)) {
			k.histories.forgetSchedule(h)
		} else if len(h.jobs) > 1 {
			k.sweepJobs(new(*h))
		}
	}
}

func (hs *Book) schedules() int { return int(hs.users.Total()) }

func (hs *Book) forgetSchedule(h *History) {
	delete(hs.byName, h.Lock)
	hs.users.Add(h.User, -h.Weight())
	hs.further -= int(h.Weight() - 1)
}

// AssignUsers gives each schedule from the time without shares to the user of its last run.
func (hs *Book) AssignUsers() {
	for _, old := range hs.All() {
		if old.last != nil {
			h := *old
			h.User = ident.UserOf(h.last.Owner)
			hs.forgetSchedule(old)
			hs.put(h)
		}
	}
}

// Needed returns the schedules that a sweep would keep, in no order. For now, see fsm.View.Usage.
func (k *Txn) Needed(now schema.Millis) []*History {
	at, idle := k.Ago(0), max(now, k.Now)-k.Now
	at.Table += idle
	if at.Unix != 0 {
		at.Unix += idle
	}
	return slices.DeleteFunc(k.histories.All(), func(h *History) bool { return h.window == 0 || k.mayForget(h, at) })
}

// Drop forgets the selected schedules whose locks are not in use, unless c is a dry run. It returns their locks, sorted.
func (k *Txn) Drop(c schema.DropSchedules) (locks []string) {
	chosen := slices.DeleteFunc(k.histories.All(), func(h *History) bool {
		otherUser := c.User != "" && h.User != c.User
		return h.window == 0 || otherUser || !strings.HasPrefix(h.Lock, c.Prefix) || k.table.IsInUse(h.Lock)
	})
	slices.SortFunc(chosen, func(a, b *History) int { return cmp.Compare(a.Lock, b.Lock) })
	for _, h := range chosen {
		locks = append(locks, h.Lock)
		if !c.DryRun {
			k.histories.forgetSchedule(h)
		}
	}
	return locks
}
