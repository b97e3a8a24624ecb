package fsm

import (
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// script turns bytes into entries. So both a fuzzer and a random number generator can drive the
// table. There are only a few names, owners and processes, so that requests conflict.
type script struct {
	b    []byte
	now  schema.Millis
	seqs [4]uint64 // last request numbers of incarnations 1 to 3

	orders   int      // number of orders opened so far
	table    *Machine // if set, commands refer to holds and orders of this table
	extras   bool     // if true, many commands (not just a few) use FormatRuns; table must then be set
	failover bool     // like extras, for Failover
	guests   bool     // many commands are about parents, guests and parts
	parts    bool     // with guests: parts fall silent, and have guests of their own
	outages  bool     // with failover: many commands use FormatOutages
	amounts  bool     // with pools: many commands use FormatAmounts
	stops    bool     // slots are stopped and resumed; table must be set
	pins     bool     // with guests: many holds are pinned or replaced
	yields   bool     // many holds give way; table must be set
	pools    bool     // like extras, for Terms; the table soon moves to FormatPools
	resumed  bool     // the last command was a Resume, and the next one is to follow it up
}

func (s *script) done() bool { return len(s.b) == 0 }

// next returns a number below n, and 0 when the bytes have run out.
func (s *script) next(n int) int {
	if len(s.b) == 0 {
		return 0
	}
	v := int(s.b[0]) % n
	s.b = s.b[1:]
	return v
}

func (s *script) entry() schema.Entry {
	if s.next(3) == 0 {
		s.now += schema.Millis(s.next(40))
	}
	e := schema.Entry{Now: s.now}
	if s.extras {
		s.now += schema.Millis(s.next(100) / 99 * 50_000)                            // a rare jump, so that waiting time can outweigh a priority
		e.Unix = 1000 + s.now + s.now/700*20_000%130_000 + schema.Millis(s.next(30)) // with gaps, and steps back
	}
	for range 1 + s.next(2) {
		e.Proposals = append(e.Proposals, s.proposal())
	}
	return e
}

func (s *script) proposal() schema.Proposal {
	p := schema.Proposal{Command: s.addYield(s.addTicketSteps(s.addParts(s.addGuests(s.addAmounts(s.addTerms(s.addOutages(s.addFailover(s.command()))))))))}
	p.Command = s.addPins(p.Command)
	p.Command = s.addElsewhere(s.addStops(p.Command))
	p.Command = s.addRenewHolds(p.Command)
	if s.next(3) == 0 {
		return p
	}
	n := 1 + s.next(3)
	p.Ask = schema.Ask{Node: schema.Incarnation(n)}
	switch s.next(8) {
	case 0: // a number that was used before, or comes too early
		p.Ask.Seq = uint64(s.next(int(s.seqs[n]) + 3))
	default:
		s.seqs[n]++
		p.Ask.Seq = s.seqs[n]
	}
	if s.next(4) == 0 {
		p.Floor = s.seqs[n] - min(s.seqs[n], uint64(s.next(8)))
	}
	return p
}

// command makes a command. If the table uses FormatNotice, many commands need that format.
func (s *script) command() schema.Command {
	c := s.commandWithRuns()
	if (s.table == nil || s.table.format < schema.FormatNotice) && len(s.b)%32 != 1 {
		return c
	}
	switch c := c.(type) {
	case schema.Acquire:
		c.Notice = schema.Millis(s.next(3) * 40)
		return c
	case schema.Break:
		n := s.next(4)
		c.Now, c.Wary = n == 0, n > 1 && s.table != nil && s.table.format >= schema.FormatWary
		return c
	case schema.ProcessGone, schema.Unpause, schema.NodesBack, schema.OrderEnd:
		h := s.hold()
		if h == nil {
			break
		}
		switch p := h.Process; s.next(6) {
		case 0:
			return schema.Move{Owner: s.owner(), Fence: h.Fence, Process: s.process()}
		case 1:
			p.PID = int32(s.next(3))
			return schema.Move{Owner: h.Owner, Fence: h.Fence, Process: p}
		case 2:
			if s.table.format >= schema.FormatCheckpoints && s.next(3) == 0 {
				return schema.NoteCheckpoint{Owner: s.owner(), Fence: h.Fence, Turn: uint64(1 + s.next(5)), Saved: uint64(s.next(3)), Continues: s.next(2) == 0}
			}
			if s.table.format >= schema.FormatOnceStatus && h.Run != nil && s.next(2) == 0 {
				return schema.KeptBy{Fence: h.Fence, Text: s.owner(), Kind: fact.KeptCutShort, Exit: []schema.Exit{schema.Accepted(0), schema.Exited(3), schema.ExitDied}[s.next(3)]}
			}
			if s.table.format >= schema.FormatFacts && s.next(3) == 0 {
				return schema.KeptBy{Fence: h.Fence, Text: s.owner(), Kind: []fact.Kept{fact.KeptWrites, fact.KeptCutShort, fact.KeptWrites, fact.KeptKilled}[s.next(4)]}
			}
			if s.table.format >= schema.FormatFacts && s.next(3) == 0 {
				return schema.NoteWarning{Owner: h.Owner, Fence: h.Fence, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesSeen, Mounts: []fact.Mount{fact.NewMount("0:53", s.owner())}, Incomplete: h.Fence%2 == 0}}
			}
			if s.table.format >= schema.FormatWarning && s.next(2) == 0 {
				return schema.NoteWarning{Owner: s.owner(), Fence: h.Fence, Turn: uint64(1 + s.next(5)), Text: []string{"", "full"}[s.next(2)]}
			}
			return schema.KeptBy{Owner: s.owner(), Fence: h.Fence, Text: s.owner()}
		case 5:
			if s.table.format >= schema.FormatOutside {
				return schema.NoteOutside{Owner: h.Owner, Fence: h.Fence, Turn: uint64(1 + s.next(5)), Text: []string{"", "db", "web"}[s.next(3)]}
			}
		case 3, 4:
			s.now += schema.Millis(s.next(2)) * schema.MoveTime
			return schema.ProcessGone{Process: p, Fences: []schema.Fence{h.Fence}, Unwatched: true}
		}
	}
	return c
}

// commandWithRuns makes a command. It may add fields that need FormatRuns: rarely by default, and often
// if s.extras is set.
func (s *script) commandWithRuns() schema.Command {
	c := s.plainCommand()
	if !s.extras && len(s.b)%16 != 0 {
		return c
	}
	switch c := c.(type) {
	case schema.Acquire:
		return s.addExtras(c)
	case schema.Release:
		return s.addExit(c)
	case schema.Renew:
		if h := s.hold(); h != nil && s.extras {
			s.now += schema.Millis(s.next(2)) * schema.SureAfter
			if s.table.format >= schema.FormatSent && c.Attach {
				return schema.Renew{Owner: h.Owner, Fence: h.Fence, Attach: true, Sent: uint64(c.Fence % 5)}
			}
			return schema.Renew{Owner: h.Owner, Fence: h.Fence}
		}
	case schema.Tick, schema.OrderReport:
		if s.extras {
			return s.addExit(schema.Release{})
		}
	}
	return c
}

func (s *script) addExtras(a schema.Acquire) schema.Acquire {
	a.Record = s.next(2) == 0
	if s.next(3) == 0 {
		a.Priority = int32(s.next(4) - 1)
	}
	if s.next(3) == 0 {
		a.Locks, a.Mode, a.Slots = a.Locks[:1], schema.Exclusive, 0
		a.Once, a.Retry, a.Age = schema.Millis(1+s.next(100)), s.next(3) == 0, schema.Millis(s.next(3)*10)
		s.nameOnceJob(&a)
	}
	for range s.next(8) / 3 {
		if h := s.hold(); h != nil {
			a.Inside, a.NoDeadlock = append(a.Inside, schema.Outer{Fence: h.Fence, ID: schema.RequestID{h.ID[0] + byte(s.next(8)/7)}}), s.next(2) == 0
		}
	}
	return a
}

// addExit sets c.Exit. In most cases it also changes c to name a hold of the table, or a run
// that has ended.
func (s *script) addExit(c schema.Release) schema.Release {
	if h := s.hold(); h != nil && s.next(4) != 0 {
		c = schema.Release{Owner: h.Owner, Locks: h.Locks, Fence: h.Fence}
		if runs := s.table.Runs(h.Locks[0]); len(runs) > 0 && s.next(4) == 0 {
			c.Owner, c.Fence = runs[len(runs)-1].Owner, runs[len(runs)-1].Fence
		}
	}
	c.Exit = schema.Exit(s.next(4))
	if c.Exit == schema.Exited(1) && c.Fence%2 == 1 && s.table.Format() >= schema.FormatUnstarted {
		c.Exit = schema.Unstarted(127)
	}
	return c
}

// hold returns a hold of the table, or nil.
func (s *script) hold() *schema.Hold {
	if s.table == nil || len(s.table.holds.claims) == 0 {
		return nil
	}
	holds := s.table.Snapshot().Holds()
	return holds[s.next(len(holds))]
}

func (s *script) plainCommand() schema.Command {
	if s.resumed { // a resumed hold is soon renewed or ended, so the death of its process would otherwise be rare
		s.resumed = false
		return s.suspension()
	}
	switch s.next(20) {
	case 0, 1, 2, 3, 4, 5, 6:
		return s.acquire()
	case 7, 8:
		return schema.Release{Owner: s.owner(), ID: s.id(), Locks: s.locks(), Fence: schema.Fence(s.next(3) / 2 * s.next(40))}
	case 9:
		n := 1 + s.next(3)
		return schema.Withdraw{Ask: schema.Ask{Node: schema.Incarnation(n), Seq: s.seqs[n] - min(s.seqs[n], uint64(s.next(6)))}}
	case 10:
		return schema.Break{Locks: s.locks(), By: "root", Fence: schema.Fence(s.next(3) / 2 * s.next(40))}
	case 11:
		c := schema.ProcessGone{Process: s.process()}
		for range s.next(6) {
			c.Fences = append(c.Fences, schema.Fence(s.next(60)))
			c.QueueNumbers = append(c.QueueNumbers, schema.QueueNumber(s.next(60)))
		}
		return c
	case 12:
		if s.next(2) == 0 {
			return s.suspension()
		}
		if s.next(8) == 0 && !s.hasMarkOfFormat12() {
			return schema.UseFormat{Format: uint64(2 + s.next(schema.LatestFormat-1))}
		}
		fallthrough
	case 13:
		if s.table != nil && s.table.format >= schema.FormatPauses && s.next(2) == 0 {
			return s.pause()
		}
		return schema.Renew{Owner: s.owner(), Fence: schema.Fence(s.next(60)), Attach: s.next(2) == 0}
	case 14:
		if s.next(4) == 0 {
			return schema.NodeGone{Node: schema.Incarnation(s.next(5))}
		}
		if s.next(8) == 0 {
			return schema.RemoveServer{ID: [...]string{"a", "b", ""}[s.next(3)], Name: [...]string{"", "n1", "n3"}[s.next(3)], Out: s.next(2) == 0}
		}
		i := s.next(5)
		return schema.NodeJoin{Name: [...]string{"n", "n1", "n2", "n1", "n3"}[i], Nonce: [16]byte{byte(i)}}
	case 15:
		nodes := []schema.Incarnation{schema.Incarnation(s.next(5)), schema.Incarnation(s.next(5))}
		switch s.next(4) {
		case 0, 1:
			return schema.NodesAway{Nodes: nodes}
		case 2:
			return schema.NodesBack{Nodes: nodes}
		}
		if s.next(2) == 0 {
			return schema.RevokeToken{ID: uint64(s.next(4)) << 62}
		}
		if n := uint64(s.next(16)); n < 8 {
			issued := n % 4 * 400_000 // two steps make a file stale
			return schema.ListToken{ID: 6 - n%6, Name: "ann", Role: "client", Key: "k", Issued: issued, Expires: issued + 60}
		}
	case 16, 17, 18, 19:
		return s.order()
	}
	return s.pause()
}

// pause makes a Tick, a Pause or an Unpause. If the table has pauses, Unpause ends one of them,
// so that most requests can still be granted.
func (s *script) pause() schema.Command {
	c := schema.Unpause{Scope: min(schema.Scope(s.next(6)), schema.ScopeHost)}
	switch c.Scope {
	case schema.ScopeLock:
		c.Name = append(s.locks(), "")[0]
	case schema.ScopeHost:
		c.Name = s.process().Host + [...]string{"", ".example"}[s.next(2)]
	}
	switch s.next(5) {
	case 0:
		return schema.Tick{}
	case 1, 2:
		return schema.Pause{Scope: c.Scope, Name: c.Name, By: "root"}
	}
	if s.table != nil && len(s.table.pauses) > 0 {
		p := s.table.pauses[s.next(len(s.table.pauses))]
		c = schema.Unpause{Scope: p.Scope, Name: p.Name}
	}
	return c
}

// suspension suspends or resumes a hold. Mostly the command fits a hold of the table. Sometimes
// it reports the death of a resumed process instead.
func (s *script) suspension() schema.Command {
	f, resume := schema.Fence(s.next(60)), s.next(2) == 0
	contextID := "1"
	if s.table != nil && s.next(8) != 0 {
		var fit []schema.Fence
		var ids []string
		for _, h := range s.table.Snapshot().Holds() {
			if h.Resumed != nil && h.Autounlock && s.next(4) != 0 {
				return schema.ProcessGone{Process: h.Process, Fences: []schema.Fence{h.Fence}} // the process ends before it was allowed to run
			}
			if resume == (h.Suspended != nil) {
				fit = append(fit, h.Fence)
				if resume {
					ids = append(ids, h.Suspended.ContextID)
				}
			}
		}
		if len(fit) > 0 {
			i := s.next(len(fit))
			f = fit[i]
			if resume && s.next(6) != 0 {
				contextID = ids[i]
			}
		}
	}
	if !resume {
		return schema.Suspend{Fence: f, By: [...]string{"root", "ann", ""}[min(2, s.next(12)/5)], Context: [...]string{"", "/c/1"}[s.next(2)], ContextID: [...]string{"", "1", "2"}[min(2, s.next(12)/5)], Ended: s.next(4) != 0}
	}
	s.resumed = s.next(2) == 0
	c := schema.Resume{Fence: f, ContextID: contextID, By: "root", Owner: s.owner(), ID: s.id()}
	switch s.next(4) {
	case 0:
		c.Limit = schema.Millis(s.next(60))
	case 1:
		c.Lease = schema.Millis(s.next(60))
	}
	if s.next(4) != 0 {
		c.Autounlock, c.Process = true, s.process()
	}
	return c
}

// order makes a command about an order. Most are reports of progress, because with random commands
// alone few orders would ever freeze.
func (s *script) order() schema.Command {
	if s.orders == 0 || s.next(8) == 0 {
		s.orders++
		c := schema.OrderOpen{
			Nonce: [16]byte{byte(s.orders), byte(s.orders >> 8)}, By: "root", Action: "freeze", Spec: append([]byte(nil), "spec"[:s.next(5)]...),
			ReleaseLock: s.next(2) == 0, Attached: s.next(3) == 0, Timeout: schema.Millis(s.next(3) * 20), Within: schema.Millis(s.next(3) * 15),
		}
		switch s.next(8) {
		case 0:
			c.Nonce[0]-- // the nonce of the last order, or zero
		case 1:
			c.AllNodes = true
		case 2, 3, 4:
			c.Nodes = []string{"n1"}
		default:
			c.Nodes = []string{"n2", [...]string{"n1", "n3", "n2"}[s.next(3)]}
		}
		if s.next(2) == 0 {
			c.Fence = schema.Fence(1 + s.next(60))
			if s.table != nil {
				c.Fence = s.table.fence - min(s.table.fence, schema.Fence(s.next(4)))
			}
		} else {
			c.ReleaseLock = s.next(8) == 0
		}
		return c
	}
	c := schema.OrderReport{Order: schema.OrderID(max(1, s.orders-s.next(8))), Node: schema.Incarnation(1 + s.next(4)), State: schema.PartState(1 + s.next(4))}
	if s.table != nil && s.next(8) != 0 {
		if open, _ := s.table.Orders(); len(open) > 0 {
			o := open[s.next(len(open))]
			p := o.Parts[s.next(len(o.Parts))]
			c.Order, c.Node, c.State = o.ID, p.Node, min(p.State+1, schema.PartFrozen)
			if o.IsOver() {
				c.State = schema.PartThawed
			}
		}
	}
	switch s.next(10) {
	case 0, 2:
		return schema.OrderEnd{Order: c.Order, By: "ann", Reason: schema.OrderReason(1 + s.next(5))}
	case 1, 3:
		c.State = schema.PartState(1 + s.next(4))
	}
	switch c.State {
	case schema.PartFrozen:
		c.Text, c.Took = "2 processes", schema.Millis(s.next(9))
	case schema.PartFailed:
		c.Text = "no"
	case schema.PartThawed:
		c.Cause = [...]schema.ThawCause{schema.ThawQuorum, schema.ThawAsked, schema.ThawDeadline, schema.ThawQuorum, schema.ThawGuard, schema.ThawStopping, schema.ThawGone, schema.ThawQuorum, schema.ThawLocal, schema.ThawQuorum}[s.next(10)]
	}
	return c
}

func (s *script) acquire() schema.Acquire {
	a := schema.Acquire{
		Owner: s.owner(), ID: s.id(), Locks: s.locks(), Choice: schema.Choice(s.next(2)), Mode: schema.Mode(s.next(3)),
		Block: s.next(4) != 0,
	}
	if s.next(3) == 0 {
		a.Turn = uint64(1 + s.next(4))
	}
	if a.Mode == schema.Slots {
		a.Slots = uint32(1 + max(1, s.next(8)%3))
	}
	switch s.next(6) {
	case 0:
		a.Limit = schema.Millis(s.next(60))
	case 1:
		a.Lease = schema.Millis(s.next(60))
	case 2:
		a.Limit, a.Lease = schema.Millis(s.next(60)), schema.Millis(s.next(60))
	}
	if s.next(2) == 0 {
		a.Autounlock, a.Process = true, s.process()
	}
	return a
}

func (s *script) owner() string { return [...]string{"ann", "bob", "cat", "dan", "eve", ""}[s.next(6)] }

func (s *script) id() schema.RequestID { return schema.RequestID{byte(max(0, s.next(6)-3))} }

func (s *script) locks() []string {
	names := strings.Split("abcd", "")
	var locks []string
	for range max(1, s.next(6)-2) {
		i := s.next(len(names))
		locks = append(locks, names[i])
		names = append(names[:i:i], names[i+1:]...)
	}
	return locks
}

func (s *script) process() schema.Process {
	return schema.Process{
		Host: [...]string{"h1", "h2", ""}[s.next(3)], PID: int32(s.next(3)), Start: uint64(s.next(3)),
		Boot: [...]string{"", "x", "y"}[s.next(3)],
	}
}
