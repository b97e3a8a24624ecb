package fsm

import (
	"fmt"
	"math"
	"math/rand"
	"reflect"
	"slices"
	"sort"
	"strings"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// drawer makes random valid commands. It finds the kinds in the table of commands, their fields by reflection, and
// the limits by asking Validate. So it needs no line for a new command, field or limit.
type drawer struct {
	*rand.Rand
	script  *script
	earlier []schema.Command

	// Large values make all later snapshots slow, so a log gets them late.
	stretches, stretchesLists bool

	subjects []reflect.Value // the present command prefers the values of their fields
}

// commandTypes returns the type of each kind.
func commandTypes() (types []reflect.Type) {
	for _, c := range schema.Kinds() {
		if c != nil {
			types = append(types, reflect.TypeOf(c))
		}
	}
	return types
}

func newDrawer(seed int64, m *Machine) *drawer {
	d := &drawer{Rand: rand.New(rand.NewSource(seed))}
	s := &script{b: randomBytes(seed, 20_000), table: m, extras: true, pools: true, failover: d.oneIn(2), amounts: d.oneIn(2), guests: d.oneIn(2), yields: d.oneIn(2)}
	s.outages, s.parts = s.failover && d.oneIn(2), s.guests && d.oneIn(2)
	d.script = s
	return d
}

func (d *drawer) oneIn(n int) bool { return d.Intn(n) == 0 }

func oneOf[T any](d *drawer, list ...T) T { return list[d.Intn(len(list))] }

// command returns a command of the script, which reaches deep states, or one of the given types, or a recent one.
// Often it then changes some fields.
func (d *drawer) command(types []reflect.Type) schema.Command {
	d.chooseSubjects()
	var c schema.Command
	for schema.Validate(c) != nil {
		switch n := d.Intn(10); {
		case n < 3:
			c = vary(d.script.proposal().Command, d.script.table, d.Rand)
		case n < 6 && slices.Contains(types, reflect.TypeFor[schema.OrderReport]()):
			c = d.script.order()
		case n < 5 && d.script.parts:
			c = divide(d.script.table, d.Rand)
		case n >= 8 && len(d.earlier) > 0:
			c = oneOf(d, d.earlier[max(len(d.earlier)-5, 0):]...)
		default:
			c = d.ofType(oneOf(d, types...))
		}
	}
	v := editable(c)
	change, every := d.redraw, oneOf(d, 1, 3, 10, 1000)
	if d.stretches && d.oneIn(2) {
		change = d.stretch
	}
	eachField(v, "", func(path string, f reflect.Value) {
		if d.oneIn(every) {
			change(v, path, f)
		}
	})
	c = v.Interface().(schema.Command)
	if note, ok := c.(schema.NoteWarning); ok && note.Writes != nil && note.Fence%2 == 0 { // a redraw rarely leaves such a note valid
		writes := *note.Writes
		writes.Incomplete = true
		note.Writes = &writes
		c = note
	}
	if dismiss, ok := c.(schema.Dismiss); ok && len(dismiss.Failures) > 0 {
		c = d.aimAtFailure(dismiss)
	}
	d.earlier = append(d.earlier, c)
	return c
}

// aimAtFailure lets a dismissal list an open failure, if there is one. The table refuses all other ids.
func (d *drawer) aimAtFailure(c schema.Dismiss) schema.Dismiss {
	all := slices.SortedFunc(slices.Values(d.script.table.AllResults()), func(a, b *jobs.Result) int { return a.Compare(b.JobID) })
	if i := slices.IndexFunc(all, func(j *jobs.Result) bool { return j.Failure != nil }); i >= 0 {
		c.Selection, c.Failures = schema.Selection{Lock: all[i].Lock}, slices.Repeat([]uint64{all[i].FailureID()}, len(c.Failures))
	}
	return c
}

func (d *drawer) chooseSubjects() {
	m := d.script.table
	d.subjects = nil
	add := func(values ...any) {
		for _, v := range values {
			d.subjects = append(d.subjects, reflect.ValueOf(v))
		}
	}
	if len(m.waits.claims) > 0 && d.oneIn(4) {
		w := oneOf(d, m.waits.claims...).wait
		add(*w, w.Request, w.Request.Process)
	}
	if len(m.holds.claims) > 0 && !d.oneIn(4) {
		h := oneOf(d, m.holds.claims...).hold
		add(*h, h.Details(), h.Process, h.Details().Ticket, schema.Selection{Lock: h.Locks[0]})
	}
	if len(d.earlier) > 0 {
		add(oneOf(d, d.earlier...))
	}
}

// ofType returns nil if it finds no valid command.
func (d *drawer) ofType(t reflect.Type) schema.Command {
	for range 100 {
		v := reflect.New(t).Elem()
		d.fill(v, "", 1+d.Intn(4))
		if isValid(v) {
			return v.Interface().(schema.Command)
		}
	}
	return nil
}

func isValid(command reflect.Value) bool {
	return schema.Validate(command.Interface().(schema.Command)) == nil
}

// fill gives v a usual value. Of a struct, it sets one field in sparse.
func (d *drawer) fill(v reflect.Value, name string, sparse int) {
	for _, s := range d.subjects {
		if f := s.FieldByName(name); f.IsValid() && f.Type() == v.Type() && !f.IsZero() && !d.oneIn(8) {
			v.Set(editable(f.Interface()))
			return
		}
	}
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Field(i).CanSet() && d.oneIn(sparse) {
				d.fill(v.Field(i), v.Type().Field(i).Name, sparse)
			}
		}
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		d.fill(v.Elem(), "", sparse)
	case reflect.Slice:
		n := 1 + d.Intn(2)
		v.Set(reflect.MakeSlice(v.Type(), n, n))
		for i := range n {
			d.fill(v.Index(i), strings.TrimSuffix(name, "s"), sparse)
		}
	case reflect.Array:
		d.fill(v.Index(0), "", sparse)
	case reflect.String:
		v.SetString(d.text(name))
	case reflect.Bool:
		v.SetBool(!d.oneIn(4))
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(oneOf[int64](d, -1, 1, 2, 3))
	default:
		v.SetUint(oneOf[uint64](d, 1, 1, 2, 2, 3, uint64(d.Intn(300)), 5000, 60_000, 1<<30))
	}
}

func (d *drawer) text(field string) string {
	switch {
	case d.oneIn(20):
		return oneOf(d, "", " ", "a b", "a\nb", "\xff", "é*", `"`, "/")
	case field == "Host" || field == "Name" || field == "Alias":
		return oneOf(d, "h1", "h2", "h1.example")
	case field == "Boot":
		return oneOf(d, "x", "y", "x/7")
	case field == "User" || field == "Owner" || field == "By":
		return oneOf(d, "ann", "bob", "h1_7_ann")
	}
	return oneOf(d, "a", "b", "p", "n1", "/a")
}

// tryValue sets a field of a command, and reports whether that is valid. If not, it undoes the change.
func tryValue(command, field reflect.Value, set func()) bool {
	before := reflect.ValueOf(field.Interface())
	set()
	valid := isValid(command)
	if !valid {
		field.Set(before)
	}
	return valid
}

// redraw gives a field another usual value, or zero.
func (d *drawer) redraw(command reflect.Value, path string, f reflect.Value) {
	tryValue(command, f, func() {
		f.SetZero()
		if !d.oneIn(4) {
			d.fill(f, path[strings.LastIndexByte(path, '.')+1:], 2)
		}
	})
}

// stretch makes a field as long or as large as Validate allows.
func (d *drawer) stretch(command reflect.Value, _ string, f reflect.Value) {
	longest := func(limit int, set func(n int)) {
		fails := func(n int) bool { return !tryValue(command, f, func() { set(n) }) }
		n := 64
		for n < limit && !fails(n) {
			n *= 4
		}
		sort.Search(n, fails)
	}
	switch {
	case f.Kind() == reflect.String:
		start, filler := oneOf(d, "", f.String()), oneOf(d, "x", "x", "x", "\xff", "/")
		longest(2*schema.MaxCommand, func(n int) { f.SetString(start + strings.Repeat(filler, n)) })
	case f.Kind() == reflect.Slice && f.Len() > 0 && d.stretchesLists:
		first := f.Index(0).Interface()
		list := reflect.Append(reflect.Zero(f.Type()), editable(first))
		longest(4*schema.MaxNamed, func(n int) {
			for list.Len() <= n {
				list = reflect.Append(list, numbered(first, list.Len()))
			}
			f.Set(list.Slice(0, n+1))
		})
	case f.CanUint():
		unbounded := tryValue(command, f, func() { f.SetUint(math.MaxUint64) })
		most := uint64(0)
		for bit := uint64(1) << (f.Type().Bits() - 1); bit > 0 && !unbounded; bit >>= 1 {
			if tryValue(command, f, func() { f.SetUint(most | bit) }) {
				most |= bit
			}
		}
	case f.CanInt():
		most, sign := int64(0), oneOf[int64](d, 1, -1)
		for bit := int64(1) << (f.Type().Bits() - 2); bit > 0; bit >>= 1 {
			if tryValue(command, f, func() { f.SetInt(sign * (most | bit)) }) {
				most |= bit
			}
		}
	}
}

// numbered returns a copy of item whose texts begin with n.
func numbered(item any, n int) reflect.Value {
	v, number := editable(item), fmt.Sprint(n)
	eachField(v, "", func(_ string, f reflect.Value) {
		if f.Kind() == reflect.String {
			f.SetString(number + f.String()[min(f.Len(), len(number)):])
		}
	})
	return v
}

// eachField visits all that can be set in v, the inner values first. Of a list, it enters only the first item.
func eachField(v reflect.Value, path string, visit func(path string, f reflect.Value)) {
	switch {
	case !v.CanSet():
		return
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			eachField(v.Field(i), path+"."+v.Type().Field(i).Name, visit)
		}
		return
	case v.Kind() == reflect.Pointer && !v.IsNil():
		eachField(v.Elem(), path, visit)
	case v.Kind() == reflect.Slice && v.Len() > 0:
		eachField(v.Index(0), path, visit)
	}
	visit(path, v)
}

// editable returns a copy of x that shares nothing with x that eachField visits.
func editable(x any) reflect.Value {
	v := reflect.New(reflect.TypeOf(x)).Elem()
	v.Set(reflect.ValueOf(x))
	switch {
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			f := v.Field(i)
			if f.CanSet() && slices.Contains([]reflect.Kind{reflect.Struct, reflect.Pointer, reflect.Slice}, f.Kind()) {
				f.Set(editable(f.Interface()))
			}
		}
	case v.Kind() == reflect.Pointer && !v.IsNil():
		v.Set(editable(v.Elem().Interface()).Addr())
	case v.Kind() == reflect.Slice && v.Len() > 0:
		v.Set(reflect.AppendSlice(reflect.Zero(v.Type()), v))
		v.Index(0).Set(editable(v.Index(0).Interface()))
	}
	return v
}
