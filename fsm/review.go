package fsm

import (
	"cmp"
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// reviewPiece is the number of holds that a review reads at a time. Grants wait meanwhile.
const reviewPiece = 256

// Finding judges one hold of the table.
func (m *View) Finding(h *schema.Hold, now schema.Millis) schema.Finding {
	return schema.Finding{Hold: h, Standing: h.Standing(m.records, now), Wanted: m.hasWaiters(h)}
}

func (m *View) hasWaiters(h *schema.Hold) bool {
	return slices.ContainsFunc(h.Locks, func(name string) bool { return m.QueueLen(name) > 0 })
}

// ReviewTroubles returns the holds that are not [schema.Standing.Well], sorted by fence. It reads all holds, because an index
// would be a list of bad states. It calls view once for each short piece of them, and the table may change in between.
// It misses no hold that lasts through the review.
//
// It leaves out the limited and the unproven holds. These never need a person, and a table may
// consist of them. It counts the unproven holds that have no [schema.Hosts.Doubt]. If holds end meanwhile, that count is approximate.
func ReviewTroubles(view func(func(*View)), now schema.Millis) (found []schema.Finding, unproven int) {
	found = review(view, now, func(h *schema.Hold, s schema.Standing, hosts schema.Hosts) bool {
		if s == schema.StandingUnproven && hosts.Doubt(h) == nil {
			unproven++
		}
		return s.NeedsPerson(true)
	})
	return found, unproven
}

// inPieces calls read for each row of a list, and view once for each short piece of the rows. It misses no claim that lasts
// through the call, but may read one twice. After each piece, it calls between, which delays no grant.
func inPieces(view func(func(*View)), rows func(*View) int, read func(m *View, row int32), between func()) {
	left := math.MaxInt
	// The end of a claim moves the last row into its place. So rows only move down, and the reading goes the same way.
	readPiece := func(m *View) {
		end := min(left, rows(m))
		left = max(0, end-reviewPiece)
		for row := left; row < end; row++ {
			read(m, int32(row))
		}
	}
	for left > 0 {
		view(readPiece)
		between()
	}
}

func (m *View) holdRows() int { return len(m.holds.claims) }

func (m *View) waitRows() int { return len(m.waits.claims) }

// review returns the holds that are not well, and that lists accepts.
func review(view func(func(*View)), now schema.Millis, lists func(*schema.Hold, schema.Standing, schema.Hosts) bool) (found []schema.Finding) {
	var hosts schema.Hosts
	view(func(m *View) { hosts = m.records })
	// Most hosts are watched, and a search among the others is faster.
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(r *schema.Host) bool { return r.State.Watches() })
	piece := make([]schema.Finding, 0, reviewPiece)
	inPieces(view, (*View).holdRows, func(m *View, row int32) {
		h := m.holds.at(row)
		s := h.Standing(hosts, max(now, m.now))
		isListed := !s.Well() && lists(h, s, hosts)
		if isListed {
			m.holds.lend(row)
			piece = append(piece, schema.Finding{Hold: h, Standing: s, Wanted: m.hasWaiters(h)})
		}
	}, func() { found, piece = append(found, piece...), piece[:0] })
	slices.SortFunc(found, func(a, b schema.Finding) int { return cmp.Compare(a.Hold.Fence, b.Hold.Fence) })
	return slices.CompactFunc(found, func(a, b schema.Finding) bool { return a.Hold.Fence == b.Hold.Fence })
}
