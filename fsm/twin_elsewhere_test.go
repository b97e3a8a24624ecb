package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the twin's rules for slots that are in use elsewhere.

// addElsewhere replaces some commands with reports about a stored pool.
func (s *script) addElsewhere(c schema.Command) schema.Command {
	isOpen := s.pools && s.table.format >= schema.FormatElsewhere && len(s.table.pools) > 0
	if _, joins := c.(schema.NodeJoin); !isOpen || joins || s.next(10) != 0 {
		return c
	}
	pool := s.table.pools[s.next(len(s.table.pools))]
	return schema.NoteElsewhere{Lock: pool.Lock, Slots: [...]uint32{0, 0, 0, 1, 1, 1, 2, 6}[s.next(8)], For: 100}
}

func (t *twin) elsewhere(name string) uint32 { return t.settings(name).Elsewhere().Slots }

// withoutElsewhere returns a twin for the rules that count only the holds and the stopped slots.
func (t *twin) withoutElsewhere() *twin {
	if t.format < 16 {
		return t
	}
	without := *t
	without.counts = nil
	for _, c := range t.counts {
		c.SetElsewhere(schema.Elsewhere{})
		without.counts = append(without.counts, c)
	}
	return &without
}

func (t *twin) noteElsewhere(c schema.NoteElsewhere) schema.Result {
	if t.format < 16 || t.stored(c.Lock) == 0 {
		return schema.Result{Code: schema.Refused}
	}
	if c.Slots == t.elsewhere(c.Lock) {
		return schema.Result{}
	}
	queued, pool := t.queuedLocks(), t.settings(c.Lock)
	pool.SetElsewhere(schema.Elsewhere{Slots: c.Slots})
	t.counts = append(t.counts, pool)
	t.notes = append(t.notes, schema.Note{Action: "slots", By: c.By, Lock: c.Lock, Text: fmt.Sprint("elsewhere ", c.Slots)})
	t.wantAll(queued)
	t.settle()
	return schema.Result{}
}
