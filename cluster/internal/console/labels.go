package console

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// holdLabels says what distinguishes a hold from a plain exclusive one.
func (p *page) holdLabels(h *schema.Hold) []string {
	labels := perLock(h.Locks, func(i int) string {
		numbers := h.SlotsOf(i)
		switch ranges := explain.SlotRanges(numbers); {
		case len(numbers) == 1:
			return "slot " + ranges
		case len(numbers) > 1 && len(ranges) <= 40:
			return "slots " + ranges
		}
		return slotAmount(h.ShareOf(h.Locks[i]).Take)
	})
	if h.Mode == schema.Shared {
		labels = append(labels, "shared")
	}
	switch {
	case h.IsReservation():
		labels = append(labels, "reserved")
	case h.Under() != 0:
		labels = append(labels, p.guestLabel(h.Under()))
	}
	return labels
}

// waitLabels is like holdLabels, for a request that waits.
func (p *page) waitLabels(q *schema.Acquire) []string {
	labels := perLock(q.Locks, func(i int) string { return slotAmount(q.ShareOf(q.Locks[i]).Take) })
	terms := q.Wants()
	if q.Mode == schema.Slots { // the amount is the same for all locks
		labels = []string{slotAmount(max(terms.Take, 1))}
	} else if terms.Take > 1 {
		labels = append(labels, fmt.Sprintf("%d of its locks", terms.Take))
	} else if len(q.Locks) == 1 && len(labels) == 0 && terms.Ticket.Fence == 0 && p.allPools()[q.Locks[0]].Count > 0 {
		labels = []string{"the whole pool"}
	}
	for i := range labels {
		labels[i] = "needs " + labels[i]
	}
	switch {
	case len(q.Locks) > 1 && q.Choice == schema.All:
		labels = append(labels, "needs all of its locks")
	case len(q.Locks) > 1 && terms.Take < 2:
		labels = append(labels, "needs one of its locks")
	}
	if q.Mode == schema.Shared {
		labels = append(labels, "shared")
	}
	if q.Standby {
		labels = append(labels, "standby")
	}
	if terms.Newest {
		labels = append(labels, "gives way to a newer request")
	}
	if terms.Ticket.Fence != 0 {
		labels = append(labels, p.guestLabel(terms.Ticket.Fence))
	}
	return labels
}

// perLock returns the texts that are not empty. If there are several locks, each text names its own.
func perLock(locks []string, text func(i int) string) (labels []string) {
	for i, name := range first(locks, maxNames).Rows {
		switch label := text(i); {
		case label == "":
		case len(locks) > 1:
			labels = append(labels, label+" of "+shortName(name))
		default:
			labels = append(labels, label)
		}
	}
	return labels
}

func slotAmount(n uint32) string {
	if n == 0 {
		return ""
	}
	return explain.SlotCount(n)
}

func (p *page) guestLabel(under schema.Fence) string {
	i := slices.IndexFunc(p.table.Holds, func(h *schema.Hold) bool { return h.Fence == under })
	if i < 0 {
		return "part of another hold"
	}
	outer := p.table.Holds[i]
	user := shortName(outer.UserName())
	if outer.IsReservation() {
		return "uses the reservation of " + user
	}
	return "part of a job of " + user
}

// holdEnd is the time limit of a hold.
type holdEnd struct {
	At     string
	Left   span
	AtMost bool // the job may end earlier
}

// endOf returns nil for a hold that has no limit, or is ending already.
func (p *page) endOf(h *schema.Hold) *holdEnd {
	if h.Limit == 0 || h.Ending != nil {
		return nil
	}
	now, left := time.Now().In(p.zone), max(0, int64(h.Limit)-int64(p.table.Now-h.Granted))
	end, layout := p.time(now.UnixMilli()+left), "15:04 MST"
	if end.Format(time.DateOnly) != now.Format(time.DateOnly) {
		layout = "Jan 2 " + layout
	}
	return &holdEnd{At: end.Format(layout), Left: span(left), AtMost: !h.IsReservation()}
}
