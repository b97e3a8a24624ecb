package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (m *Machine) dropSchedules(c schema.DropSchedules) schema.Result {
	chosen := m.runClerk().Drop(c)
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
