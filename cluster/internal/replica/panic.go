package replica

import (
	"cmp"
	"fmt"
	"reflect"
	"runtime/debug"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// Panic is the error for a log entry that has made the table panic.
type Panic struct {
	Index   uint64
	Request string // what the entry was doing, and for whom
	Value   any
	Stack   []byte
}

func (p *Panic) Error() string {
	return fmt.Sprintf("the lock table has crashed at log entry %d, %s: %.200q", p.Index, p.Request, fmt.Sprint(p.Value))
}

func newPanic(m *fsm.Machine, index uint64, e schema.Entry, value any) *Panic {
	p := &Panic{Index: index, Request: "outside any request", Value: value, Stack: debug.Stack()}
	if i := m.Applying(); i >= 0 {
		p.Request = describe(m, e.Proposals[i])
	}
	return p
}

// describe says who has sent a proposal. It finds the fields of the command by their names, so it
// needs no line for a new command.
func describe(m *fsm.Machine, p schema.Proposal) string {
	c := reflect.ValueOf(p.Command)
	node, hold := lookUp(m, p.Ask.Node, field[schema.Fence](c, "Fence"))
	owner := cmp.Or(field[string](c, "Owner"), hold.Owner)
	by := field[string](c, "By")
	if by != "" { // an operator acts on the claims of others
		hold, owner = schema.Hold{}, ""
	}
	user := cmp.Or(by, field[string](c, "User"), hold.UserName(), ident.UserOf(owner))
	host := cmp.Or(field[schema.Process](c, "Process").Host, hold.Process.Host)
	lock := field[string](c, "Lock")
	if locks := field[[]string](c, "Locks"); len(locks) > 0 {
		lock = locks[0]
	}
	text := "in the request " + c.Type().Name()
	for _, part := range [][2]string{{"for the lock", lock}, {"of the user", user}, {"as the owner", owner}, {"on the host", host}, {"through the node", node}} {
		if part[1] != "" {
			text += fmt.Sprintf(" %s %.256q", part[0], part[1])
		}
	}
	if p.Ask.Node == 0 {
		text += " from the leader"
	}
	return text
}

// lookUp returns as much as a broken table still knows of a node's name and of a hold.
func lookUp(m *fsm.Machine, n schema.Incarnation, f schema.Fence) (name string, hold schema.Hold) {
	defer func() { _ = recover() }()
	for _, node := range m.Nodes() {
		if node.Incarnation == n {
			name = node.Name
		}
	}
	return name, *cmp.Or(m.Hold(f), &hold)
}

// field returns a field of a command, or the zero value if it has no such field.
func field[T any](command reflect.Value, name string) (v T) {
	if f := command.FieldByName(name); f.IsValid() {
		v, _ = f.Interface().(T)
	}
	return v
}
