package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) note(n schema.Note) schema.Result {
	m.notes = append(m.notes, n)
	return schema.Result{}
}
