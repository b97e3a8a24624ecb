package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestWhyKeepsNoSlotsForAStandby(t *testing.T) {
	job := func(owner string, take uint32) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{"cpu", "sim"}, Choice: schema.All, Block: true, Amounts: []schema.Amount{{Take: take}, {}}}
	}
	for _, c := range []struct {
		format uint64
		take   uint32
		kept   int
	}{{8, 3, 1}, {9, 3, 0}, {9, 4, 1}} {
		m := fsm.New()
		for _, command := range []schema.Command{schema.UseFormat{Format: c.format}, schema.SetSlots{Lock: "cpu", Count: 8}, job("ann", 3), job("bob", c.take)} {
			m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: command}}})
		}
		kept := LockOf(&m.View, 0, "cpu", "").kept
		if len(kept) != c.kept {
			t.Errorf("%+v: slots are kept for %+v", c, kept)
		}
	}
}
