package schema

import (
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// The methods named fields list the fields of a command in their stored order. One line both writes and reads a
// field. A released list never changes.

func (c *Break) fields(f *wire.Fields) {
	namesField(f, &c.Locks)
	f.Text(&c.By, MaxOwner, "user name")
	wire.NumberField(f, &c.Fence)
	f.ByKind(kindBreakNow, &c.Now)
	f.ByKind(kindBreakWary, &c.Wary)
}

func (c *NodeJoin) fields(f *wire.Fields) {
	f.Text(&c.Name, MaxHost, "node name")
	f.Nonce(&c.Nonce)
}

func (c *NodeGone) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Node)
}

func (c *NodesAway) fields(f *wire.Fields) {
	numbersField(f, &c.Nodes)
	f.ByKind(kindNodesAwayRestarted, &c.Restarted)
}

func (c *NodesBack) fields(f *wire.Fields) {
	numbersField(f, &c.Nodes)
}

// Fields lists the stored fields. The log and snapshots share this list.
func (c *RemoveServer) Fields(f *wire.Fields) {
	f.Text(&c.ID, maxServerText, "server's id")
	f.Text(&c.Name, maxServerText, "server's name")
	f.Text(&c.Addr, maxServerText, "server's address")
	f.Flag(&c.Out)
}

func (c *Suspend) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Fence)
	f.Text(&c.By, MaxOwner, "user name")
	f.Text(&c.Context, MaxContext, "context")
	f.Text(&c.ContextID, MaxContextID, "context id")
	f.Flag(&c.Ended)
}

func (c *Resume) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Fence)
	f.Text(&c.ContextID, MaxContextID, "context id")
	f.Text(&c.By, MaxOwner, "user name")
	f.Text(&c.Owner, MaxOwner, "owner")
	f.ID((*[16]byte)(&c.ID))
	wire.NumberField(f, &c.Limit)
	wire.NumberField(f, &c.Lease)
	processField(f, &c.Process)
	f.Flag(&c.Autounlock)
}

func (c *UseFormat) fields(f *wire.Fields) {
	wire.Field(f, &c.Format, wire.AppendNumber, ReadFormat)
}

func (c *RevokeToken) fields(f *wire.Fields) {
	wire.NumberField(f, &c.ID)
}

func (c *Pause) fields(f *wire.Fields) {
	scopeField(f, &c.Scope, &c.Name)
	f.Text(&c.By, MaxOwner, "user name")
	f.Text(&c.Reason, MaxPauseReason, "reason")
}

func (c *Unpause) fields(f *wire.Fields) {
	scopeField(f, &c.Scope, &c.Name)
}

func (c *Move) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	processField(f, &c.Process)
}

func (c *KeptBy) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	f.Text(&c.Text, MaxKeptBy, "list of processes")
}

func (c *Vouch) fields(f *wire.Fields) {
	numbersField(f, &c.Fences)
	f.Flag(&c.Lost)
}

func (c *NoteHosts) fields(f *wire.Fields) {
	originsField(f, &c.Drop, MaxNoted)
	wire.ListField(f, &c.Set, MaxNoted, LeastHost, "hosts", func(h *Host) {
		wire.Field(f, h, func(b []byte, h Host) []byte { return AppendHost(b, &h) }, ReadHost)
	})
}

func (c *Forget) fields(f *wire.Fields) {
	originsField(f, &c.Origins, MaxForgotten)
	wire.NumberField(f, &c.Fence)
	f.Text(&c.By, MaxOwner, "user name")
	f.ByKind(kindForgetWait, &c.Wait)
}

func (c *OrderOpen) fields(f *wire.Fields) {
	f.Nonce(&c.Nonce)
	f.Text(&c.By, MaxOwner, "user name")
	f.Text(&c.Action, MaxOrderAction, "action")
	f.Blob(&c.Spec, MaxOrderSpec, "spec")
	wire.ListField(f, &c.Nodes, MaxOrderNodes, 1, "nodes", func(name *string) { f.Text(name, MaxHost, "node name") })
	orderTimeField(f, &c.Timeout)
	wire.NumberField(f, &c.Fence)
	orderFlagsField(f, c)
}

func (c *OrderReport) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Order)
	wire.NumberField(f, &c.Node)
	wire.ByteField(f, &c.State)
	wire.ByteField(f, &c.Cause)
	f.Text(&c.Text, MaxOrderText, "report")
	orderTimeField(f, &c.Took)
}

func (c *OrderEnd) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Order)
	f.Text(&c.By, MaxOwner, "user name")
	wire.ByteField(f, &c.Reason)
}

// Fields lists the fields that every format stores. The log and snapshots share this list.
func (c *SetSlots) Fields(f *wire.Fields) {
	f.Text(&c.Lock, MaxName, "lock name")
	wire.BoundedField(f, &c.Count, MaxSlots, "slots")
	f.Text(&c.By, MaxOwner, "user name")
}

func (c *Reserve) fields(f *wire.Fields) {
	ticketField(f, &c.Ticket)
}

func (c *Unreserve) fields(f *wire.Fields) {
	ticketField(f, &c.Ticket)
	namesField(f, &c.Locks)
	f.Text(&c.By, MaxOwner, "user name")
}

func (c *Note) fields(f *wire.Fields) {
	for _, s := range c.texts() {
		f.Text(s, MaxName, "note")
	}
	f.Flag(&c.Prefix)
}

func (c *Reclaim) fields(f *wire.Fields) {
	scopeField(f, &c.Scope, &c.Name)
}

func (c *Cancel) fields(f *wire.Fields) {
	numbersField(f, &c.QueueNumbers)
	f.Text(&c.By, MaxOwner, "user name")
}

func (c *Extend) fields(f *wire.Fields) {
	ticketField(f, &c.Ticket)
	wire.NumberField(f, &c.For)
}

func (c *HangUp) fields(f *wire.Fields) {
	wire.Field(f, &c.Ask, appendAsk, readAsk)
	wire.NumberField(f, &c.Grace)
}

func (c *NoteTies) fields(f *wire.Fields) {
	numbersField(f, &c.Fences)
	f.Flag(&c.Tied)
}

func (c *NoteHadTies) fields(f *wire.Fields) { numbersField(f, &c.Fences) }

func (c *RenewHolds) fields(f *wire.Fields) {
	const leastRenewal = 4 // bytes
	wire.ListField(f, &c.Renewals, MaxRenewals, leastRenewal, "renewals", func(v *Renewal) {
		wire.NumberField(f, &v.Fence)
		wire.Field(f, &v.Pin, appendPin, readPin)
		wire.BoundedField(f, &v.Digest, math.MaxUint32, "digest")
	})
}

func (c *NoteChild) fields(f *wire.Fields) { wire.NumberField(f, &c.Fence) }

func (c *Unsure) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Fence)
	processField(f, &c.Process)
	f.Text(&c.Text, MaxKeptBy, "doubt of a node")
}

func (c *Settle) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Fence)
	f.ByKind(kindSettleReverted, &c.Reverted)
}

func (c *NoteOutside) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	wire.NumberField(f, &c.Turn)
	f.Text(&c.Text, MaxKeptBy, "list of work")
}

func (c *NoteWarning) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	wire.NumberField(f, &c.Turn)
	f.Text(&c.Text, MaxKeptBy, "warning")
}

func (c *Vacate) fields(f *wire.Fields) {
	f.Text(&c.Host, MaxHost, "host name")
	f.Text(&c.By, MaxOwner, "user name")
}

func (c *Output) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	namesField(f, &c.Locks)
	wire.NumberField(f, &c.Fence)
	wire.NumberField(f, &c.Size)
	f.String(&c.Path, maxOutputPath, "path")
	f.String(&c.Tail, maxOutputTail, "output")
	f.Flag(&c.Ended)
}

func numbersField[T Fence | QueueNumber | Incarnation](f *wire.Fields, v *[]T) {
	wire.Field(f, v, wire.AppendNumbers, readNumbers)
}

func namesField(f *wire.Fields, v *[]string) { wire.Field(f, v, wire.AppendStrings, readNames) }

func processField(f *wire.Fields, v *Process) { wire.Field(f, v, appendProcess, readProcess) }

func ticketField(f *wire.Fields, v *Ticket) { wire.Field(f, v, appendTicket, readTicket) }

func orderTimeField(f *wire.Fields, v *Millis) { wire.Field(f, v, wire.AppendNumber, readOrderTime) }

func scopeField(f *wire.Fields, scope *Scope, name *string) {
	wire.BoundedField(f, scope, ScopeHost, "scope")
	f.Text(name, max(MaxName, MaxHost), "name of a pause")
}

func originsField(f *wire.Fields, v *[]Origin, bound int) {
	wire.ListField(f, v, bound, 2, "hosts", func(o *Origin) {
		f.Text(&o.Host, MaxHost, "host name")
		f.Text(&o.Boot, MaxHost, "boot id")
	})
}

func orderFlagsField(f *wire.Fields, c *OrderOpen) {
	if !f.Reads {
		flags := wire.FlagIf(c.ReleaseLock, orderRelease) | wire.FlagIf(c.Attached, orderAttached) | wire.FlagIf(c.AllNodes, orderAll)
		f.Written = appendOrderFlags(f.Written, flags, c.Within)
		return
	}
	flags := f.Reader.Flags(orderRelease | orderAttached | orderAll | orderWithin)
	c.ReleaseLock, c.Attached, c.AllNodes = flags&orderRelease != 0, flags&orderAttached != 0, flags&orderAll != 0
	c.Within = readWithin(&f.Reader, flags)
}
