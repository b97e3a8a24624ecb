package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestWhyKeepsNoSlotsForAStandby(t *testing.T) {
	job := func(owner string, take uint32) fsm.Acquire {
		return fsm.Acquire{Owner: owner, Locks: []string{"cpu", "sim"}, Choice: fsm.All, Block: true, Amounts: []fsm.Amount{{Take: take}, {}}}
	}
	for _, c := range []struct {
		format uint64
		take   uint32
		kept   int
	}{{8, 3, 1}, {9, 3, 0}, {9, 4, 1}} {
		m := fsm.New()
		for _, command := range []fsm.Command{fsm.UseFormat{Format: c.format}, fsm.SetSlots{Lock: "cpu", Count: 8}, job("ann", 3), job("bob", c.take)} {
			m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: command}}})
		}
		kept := LockOf(m, 0, "cpu", "").kept
		if len(kept) != c.kept {
			t.Errorf("%+v: slots are kept for %+v", c, kept)
		}
	}
}
