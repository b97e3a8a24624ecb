package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) ago(span schema.Millis) schema.Moment { return m.entryTime().Ago(span) }

func (m *View) steadyTime(at schema.Millis) schema.Millis { return m.entryTime().SteadyTime(at) }
