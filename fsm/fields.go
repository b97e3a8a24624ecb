package fsm

import "math"

// The methods named fields list the fields of a command in their stored order. One line both writes and reads a
// field. A released list never changes.

func (c *Break) fields(f *fields) {
	f.names(&c.Locks)
	f.text(&c.By, MaxOwner, "user name")
	numberField(f, &c.Fence)
	f.byKind(kindBreakNow, &c.Now)
	f.byKind(kindBreakWary, &c.Wary)
}

func (c *NodeJoin) fields(f *fields) {
	f.text(&c.Name, MaxHost, "node name")
	f.nonce(&c.Nonce)
}

func (c *NodeGone) fields(f *fields) {
	numberField(f, &c.Node)
}

func (c *NodesAway) fields(f *fields) {
	numbersField(f, &c.Nodes)
}

func (c *NodesBack) fields(f *fields) {
	numbersField(f, &c.Nodes)
}

func (c *RemoveServer) fields(f *fields) {
	f.text(&c.ID, maxServerText, "server's id")
	f.text(&c.Name, maxServerText, "server's name")
	f.text(&c.Addr, maxServerText, "server's address")
	f.flag(&c.Out)
}

func (c *Suspend) fields(f *fields) {
	numberField(f, &c.Fence)
	f.text(&c.By, MaxOwner, "user name")
	f.text(&c.Context, MaxContext, "context")
	f.text(&c.ContextID, MaxContextID, "context id")
	f.flag(&c.Ended)
}

func (c *Resume) fields(f *fields) {
	numberField(f, &c.Fence)
	f.text(&c.ContextID, MaxContextID, "context id")
	f.text(&c.By, MaxOwner, "user name")
	f.text(&c.Owner, MaxOwner, "owner")
	f.id((*[16]byte)(&c.ID))
	numberField(f, &c.Limit)
	numberField(f, &c.Lease)
	f.process(&c.Process)
	f.flag(&c.Autounlock)
}

func (c *UseFormat) fields(f *fields) {
	field(f, &c.Format, appendNumber, (*reader).format)
}

func (c *RevokeToken) fields(f *fields) {
	numberField(f, &c.ID)
}

func (c *Pause) fields(f *fields) {
	f.scope(&c.Scope, &c.Name)
	f.text(&c.By, MaxOwner, "user name")
	f.text(&c.Reason, MaxPauseReason, "reason")
}

func (c *Unpause) fields(f *fields) {
	f.scope(&c.Scope, &c.Name)
}

func (c *Move) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
	f.process(&c.Process)
}

func (c *KeptBy) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
	f.text(&c.Text, MaxKeptBy, "list of processes")
}

func (c *Vouch) fields(f *fields) {
	numbersField(f, &c.Fences)
	f.flag(&c.Lost)
}

func (c *NoteHosts) fields(f *fields) {
	f.origins(&c.Drop, MaxNoted)
	listField(f, &c.Set, MaxNoted, leastHost, "hosts", func(h *Host) {
		field(f, h, func(b []byte, h Host) []byte { return appendHost(b, &h) }, (*reader).host)
	})
}

func (c *Forget) fields(f *fields) {
	f.origins(&c.Origins, MaxForgotten)
	numberField(f, &c.Fence)
	f.text(&c.By, MaxOwner, "user name")
	f.byKind(kindForgetWait, &c.Wait)
}

func (c *OrderOpen) fields(f *fields) {
	f.nonce(&c.Nonce)
	f.text(&c.By, MaxOwner, "user name")
	f.text(&c.Action, MaxOrderAction, "action")
	f.blob(&c.Spec, MaxOrderSpec, "spec")
	listField(f, &c.Nodes, MaxOrderNodes, 1, "nodes", func(name *string) { f.text(name, MaxHost, "node name") })
	f.orderTime(&c.Timeout)
	numberField(f, &c.Fence)
	f.orderFlags(c)
}

func (c *OrderReport) fields(f *fields) {
	numberField(f, &c.Order)
	numberField(f, &c.Node)
	byteField(f, &c.State)
	byteField(f, &c.Cause)
	f.text(&c.Text, MaxOrderText, "report")
	f.orderTime(&c.Took)
}

func (c *OrderEnd) fields(f *fields) {
	numberField(f, &c.Order)
	f.text(&c.By, MaxOwner, "user name")
	byteField(f, &c.Reason)
}

func (c *SetSlots) fields(f *fields) {
	f.text(&c.Lock, MaxName, "lock name")
	boundedField(f, &c.Count, MaxSlots, "slots")
	f.text(&c.By, MaxOwner, "user name")
}

func (c *Reserve) fields(f *fields) {
	f.pass(&c.Pass)
}

func (c *Unreserve) fields(f *fields) {
	f.pass(&c.Pass)
	f.names(&c.Locks)
	f.text(&c.By, MaxOwner, "user name")
}

func (c *Note) fields(f *fields) {
	for _, s := range c.texts() {
		f.text(s, MaxName, "note")
	}
	f.flag(&c.Prefix)
}

func (c *Reclaim) fields(f *fields) {
	f.scope(&c.Scope, &c.Name)
}

func (c *Cancel) fields(f *fields) {
	numbersField(f, &c.Tickets)
	f.text(&c.By, MaxOwner, "user name")
}

func (c *Extend) fields(f *fields) {
	f.pass(&c.Pass)
	numberField(f, &c.For)
}

func (c *HangUp) fields(f *fields) {
	field(f, &c.Ask, appendAsk, (*reader).ask)
	numberField(f, &c.Grace)
}

func (c *NoteTies) fields(f *fields) {
	numbersField(f, &c.Fences)
	f.flag(&c.Tied)
}

func (c *NoteHadTies) fields(f *fields) { numbersField(f, &c.Fences) }

func (c *RenewHolds) fields(f *fields) {
	const leastRenewal = 4 // bytes
	listField(f, &c.Renewals, MaxRenewals, leastRenewal, "renewals", func(v *Renewal) {
		numberField(f, &v.Fence)
		field(f, &v.Pin, appendPin, (*reader).pin)
		boundedField(f, &v.Digest, math.MaxUint32, "digest")
	})
}

func (c *NoteChild) fields(f *fields) { numberField(f, &c.Fence) }

func (c *Unsure) fields(f *fields) {
	numberField(f, &c.Fence)
	f.process(&c.Process)
	f.text(&c.Text, MaxKeptBy, "doubt of a node")
}

func (c *Settle) fields(f *fields) {
	numberField(f, &c.Fence)
}

func (c *NoteOutside) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
	numberField(f, &c.Turn)
	f.text(&c.Text, MaxKeptBy, "list of work")
}

func (c *NoteWarning) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
	numberField(f, &c.Turn)
	f.text(&c.Text, MaxKeptBy, "warning")
}

func (c *Vacate) fields(f *fields) {
	f.text(&c.Host, MaxHost, "host name")
	f.text(&c.By, MaxOwner, "user name")
}

func (c *Output) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	f.names(&c.Locks)
	numberField(f, &c.Fence)
	numberField(f, &c.Size)
	f.string(&c.Path, maxOutputPath, "path")
	f.string(&c.Tail, maxOutputTail, "output")
	f.flag(&c.Ended)
}

// fields writes or reads the fields of a command. Unlike those of [tags], they are always there.
type fields struct {
	written []byte
	reads   bool
	kind    byte // of the command that is being read
	r       reader
}

func appendFields[T any](b []byte, v T, list func(*T, *fields)) []byte {
	f := fields{written: b}
	list(&v, &f)
	return f.written
}

func readFields[T any](r *reader, list func(*T, *fields)) (v T) {
	f := fields{reads: true, r: *r}
	list(&v, &f)
	*r = f.r
	return v
}

func field[T any](f *fields, v *T, write func([]byte, T) []byte, read func(*reader) T) {
	if f.reads {
		*v = read(&f.r)
	} else {
		f.written = write(f.written, *v)
	}
}

// listField is a count and that many items, of which each takes at least size bytes.
func listField[T any](f *fields, v *[]T, bound, size int, what string, item func(*T)) {
	n := len(*v)
	field(f, &n, appendNumber, func(r *reader) int { return r.count(bound, size, what) })
	if f.reads && n > 0 {
		*v = make([]T, n)
	}
	for i := range *v {
		item(&(*v)[i])
	}
}

func appendNumber[T ~uint8 | ~uint32 | ~uint64 | ~int](b []byte, v T) []byte {
	return appendUvarints(b, uint64(v))
}

func numberField[T ~uint64](f *fields, v *T) {
	field(f, v, appendNumber, func(r *reader) T { return T(r.uvarint()) })
}

func boundedField[T ~uint8 | ~uint32 | ~uint64](f *fields, v *T, bound T, what string) {
	field(f, v, appendNumber, func(r *reader) T { return T(r.upTo(uint64(bound), what)) })
}

func numbersField[T Fence | Ticket | Incarnation](f *fields, v *[]T) {
	field(f, v, appendNumbers, readNumbers)
}

func byteField[T ~uint8](f *fields, v *T) {
	field(f, v, func(b []byte, v T) []byte { return append(b, byte(v)) }, func(r *reader) T { return T(r.byte()) })
}

func (f *fields) flag(v *bool)        { field(f, v, appendBool, (*reader).bool) }
func (f *fields) id(v *[16]byte)      { field(f, v, appendID, (*reader).id) }
func (f *fields) names(v *[]string)   { field(f, v, appendStrings, (*reader).names) }
func (f *fields) process(v *Process)  { field(f, v, appendProcess, (*reader).process) }
func (f *fields) pass(v *Pass)        { field(f, v, appendPass, (*reader).pass) }
func (f *fields) orderTime(v *Millis) { field(f, v, appendNumber, (*reader).orderTime) }

func (f *fields) text(v *string, bound int, what string) {
	field(f, v, appendString, func(r *reader) string { return r.text(bound, what) })
}

// string is a text that may have control characters.
func (f *fields) string(v *string, bound int, what string) {
	field(f, v, appendString, func(r *reader) string { return r.string(bound, what) })
}

func (f *fields) blob(v *[]byte, bound int, what string) {
	field(f, v, appendString, func(r *reader) []byte { return r.blob(bound, what) })
}

func (f *fields) nonce(v *[16]byte) {
	for i := range v {
		byteField(f, &v[i])
	}
}

// byKind is a flag that takes no byte, because the command has another kind if it is set.
func (f *fields) byKind(kind byte, v *bool) {
	if f.reads {
		*v = f.kind == kind
	}
}

func (f *fields) scope(scope *Scope, name *string) {
	boundedField(f, scope, ScopeHost, "scope")
	f.text(name, max(MaxName, MaxHost), "name of a pause")
}

func (f *fields) origins(v *[]Origin, bound int) {
	listField(f, v, bound, 2, "hosts", func(o *Origin) {
		f.text(&o.Host, MaxHost, "host name")
		f.text(&o.Boot, MaxHost, "boot id")
	})
}

func (f *fields) orderFlags(c *OrderOpen) {
	if !f.reads {
		flags := flagIf(c.ReleaseLock, orderRelease) | flagIf(c.Attached, orderAttached) | flagIf(c.AllNodes, orderAll)
		f.written = appendOrderFlags(f.written, flags, c.Within)
		return
	}
	flags := f.r.flags(orderRelease | orderAttached | orderAll | orderWithin)
	c.ReleaseLock, c.Attached, c.AllNodes = flags&orderRelease != 0, flags&orderAttached != 0, flags&orderAll != 0
	c.Within = f.r.within(flags)
}
