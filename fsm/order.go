package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

func isFinal(s schema.PartState) bool { return s >= schema.PartFailed }

// allPartsAre reports whether every part is in state a or b.
func allPartsAre(o *schema.Order, a, b schema.PartState) bool {
	return !slices.ContainsFunc(o.Parts, func(p *schema.OrderPart) bool { return p.State != a && p.State != b })
}
