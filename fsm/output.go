package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) output(o schema.Output) schema.Result {
	user := o.User
	for _, r := range m.Runs(o.Locks[0]) {
		if r.Fence == o.Fence {
			user = r.UserName()
		}
	}
	h := m.Hold(o.Fence)
	if h != nil {
		user = h.UserName()
	}
	if user != o.User {
		return refused("the run with this fence belongs to another user")
	}
	return schema.Result{}
}
