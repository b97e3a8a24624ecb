package fsm

import (
	"encoding/binary"
	"fmt"
)

// Kinds of commands on the wire and in the log. A number is never reused. Kinds up to 31 are for
// locks, nodes, servers, tokens and pauses. Kinds from 32 on are for orders, and from 48 on for pools and queues.
const (
	kindAcquire byte = iota + 1
	kindRelease
	kindWithdraw
	kindBreak
	kindProcessGone
	kindRenew
	kindTick
	kindNodeJoin
	kindNodeGone
	kindNodesAway
	kindNodesBack
	kindRemoveServer
	kindSuspend
	kindResume
	kindUseFormat
	kindRevokeToken
	kindPause
	kindUnpause
	kindAcquireExtras
	kindReleaseExit
	kindAcquireNotice
	kindBreakNow
	kindProcessGoneUnwatched
	kindMove
	kindKeptBy
	kindRenewPin
	kindVouch
	kindReprieve
	kindNoteHosts
	kindForget
)

const (
	kindOrderOpen byte = iota + 32
	kindOrderReport
	kindOrderEnd
)

const (
	kindSetSlots byte = iota + 48
	kindReserve
	kindUnreserve
	kindFindDeadlocks
	kindNote
)

const (
	kindAcquireTagged byte = iota + 80
	kindNodeReturned
	kindRenewPinnedBy
	kindForgetWait
	kindReclaim
)

const (
	kindCancel byte = iota + 96
	kindExtend
	kindHangUp
	kindNoteTies
)

const kindUnsure byte = 112

const kindSettle byte = 116

const kindNoteOutside byte = 128

const kindVacate byte = 136

// Flags of requests and of holds.
const (
	flagBlock = 1 << iota
	flagAutounlock
	flagAttached
	flagSuspended
	flagResumed
	flagRun
	flagMore   // the hold has fields of FormatNotice
	flagDetail // the hold has fields of FormatPools

	flagTags = flagBlock // the hold ends with tagged fields; only a request can block
)

// versionUnix is the encoding version of an entry whose Unix field is set.
const versionUnix = 2

// AppendEntry appends the encoding of e:
//
//	version, uvarint Now, uvarint Unix (only with version 2), uvarint count, proposals
func AppendEntry(dst []byte, e Entry) []byte {
	dst = AppendUnixEntryHead(dst, e.Now, e.Unix, len(e.Proposals))
	for _, p := range e.Proposals {
		dst = AppendProposal(dst, p)
	}
	return dst
}

// AppendEntryHead appends the start of an entry. The caller appends its encoded proposals.
func AppendEntryHead(dst []byte, now Millis, proposals int) []byte {
	return AppendUnixEntryHead(dst, now, 0, proposals)
}

// AppendUnixEntryHead is like [AppendEntryHead], but also writes Entry.Unix, unless it is 0.
func AppendUnixEntryHead(dst []byte, now, unix Millis, proposals int) []byte {
	if unix == 0 {
		dst = binary.AppendUvarint(append(dst, version), uint64(now))
	} else {
		dst = appendMoment(append(dst, versionUnix), Moment{now, unix})
	}
	return binary.AppendUvarint(dst, uint64(proposals))
}

// DecodeEntry decodes an entry that [AppendEntry] encoded. It returns [ErrNewer] if the entry
// contains a version, a format, a command kind or an order flag from a later release. For any other
// bad input it returns [ErrCorrupt].
func DecodeEntry(b []byte) (Entry, error) {
	if len(b) > MaxEntry {
		return Entry{}, fmt.Errorf("reading a log entry: %w: %d bytes long", ErrCorrupt, len(b))
	}
	r := &reader{b: b}
	v := r.versionTo(versionUnix)
	e := Entry{Now: r.millis()}
	if v == versionUnix {
		if e.Unix = r.millis(); e.Unix == 0 {
			r.fail("the Unix time is 0")
		}
	}
	if n := r.count(MaxProposals, 3, "proposals"); n > 0 {
		e.Proposals = make([]Proposal, n)
		for i := range e.Proposals {
			e.Proposals[i] = r.proposal()
		}
	}
	if err := r.end(); err != nil {
		return Entry{}, fmt.Errorf("reading a log entry: %w", err)
	}
	return e, nil
}

// AppendProposal appends the encoding of p, which includes its length:
//
//	version, kind, uvarint length, (Ask, uvarint Floor, fields of the command)
func AppendProposal(dst []byte, p Proposal) []byte {
	dst = append(dst, version, kindOf(p.Command))
	start := len(dst)
	dst = appendAsk(dst, p.Ask)
	dst = binary.AppendUvarint(dst, p.Floor)
	dst = appendCommand(dst, p.Command)
	return prefixLen(dst, start)
}

// DecodeProposal reads one proposal from the front of b and returns the rest.
func DecodeProposal(b []byte) (Proposal, []byte, error) {
	r := &reader{b: b}
	p := r.proposal()
	if r.err != nil {
		return Proposal{}, nil, fmt.Errorf("reading a proposal: %w", r.err)
	}
	return p, r.b, nil
}

func (r *reader) proposal() Proposal {
	r.version()
	kind := r.byte()
	if kind > kindForget && kind != kindNoteOutside && kind != kindVacate && (kind < kindOrderOpen || kind > kindOrderEnd) && (kind < kindSetSlots || kind > kindNote) &&
		(kind < kindAcquireTagged || kind > kindReclaim) && (kind < kindCancel || kind > kindNoteTies) && kind != kindOutput && kind != kindUnsure && kind != kindSettle {
		r.failNewer("command kind %d is not known here", kind)
	}
	body := r.sub(MaxCommand, "command")
	p := Proposal{Ask: body.ask(), Floor: body.uvarint(), Command: body.command(kind)}
	if err := body.end(); err != nil && r.err == nil {
		r.err, r.b = err, nil
	}
	return p
}

// kindOf returns the kind of a command. For any other value it returns 0, which no reader
// accepts.
func kindOf(c Command) byte {
	switch v := c.(type) {
	case Acquire:
		if tagsOf(&v) != nil {
			return kindAcquireTagged
		}
		if v.needsNotice() {
			return kindAcquireNotice
		}
		if NeedsRuns(c) {
			return kindAcquireExtras
		}
		return kindAcquire
	case Release:
		if NeedsRuns(c) {
			return kindReleaseExit
		}
		return kindRelease
	case Withdraw:
		return kindWithdraw
	case Break:
		if v.Now {
			return kindBreakNow
		}
		return kindBreak
	case ProcessGone:
		if v.Unwatched {
			return kindProcessGoneUnwatched
		}
		return kindProcessGone
	case Move:
		return kindMove
	case KeptBy:
		return kindKeptBy
	case NoteOutside:
		return kindNoteOutside
	case Renew:
		if v.PinnedBy != "" {
			return kindRenewPinnedBy
		}
		if v.Pin != (Pin{}) {
			return kindRenewPin
		}
		return kindRenew
	case Vouch:
		return kindVouch
	case FindDeadlocks:
		return kindFindDeadlocks
	case Reprieve:
		return kindReprieve
	case NoteHosts:
		return kindNoteHosts
	case Forget:
		if v.Wait {
			return kindForgetWait
		}
		return kindForget
	case NodeReturned:
		return kindNodeReturned
	case Reclaim:
		return kindReclaim
	case SetSlots:
		return kindSetSlots
	case Reserve:
		return kindReserve
	case Unreserve:
		return kindUnreserve
	case Note:
		return kindNote
	case Cancel:
		return kindCancel
	case Extend:
		return kindExtend
	case HangUp:
		return kindHangUp
	case NoteTies:
		return kindNoteTies
	case Unsure:
		return kindUnsure
	case Output:
		return kindOutput
	case Settle:
		return kindSettle
	case Vacate:
		return kindVacate
	case Tick:
		return kindTick
	case NodeJoin:
		return kindNodeJoin
	case NodeGone:
		return kindNodeGone
	case NodesAway:
		return kindNodesAway
	case NodesBack:
		return kindNodesBack
	case RemoveServer:
		return kindRemoveServer
	case Suspend:
		return kindSuspend
	case Resume:
		return kindResume
	case UseFormat:
		return kindUseFormat
	case RevokeToken:
		return kindRevokeToken
	case Pause:
		return kindPause
	case Unpause:
		return kindUnpause
	case OrderOpen:
		return kindOrderOpen
	case OrderReport:
		return kindOrderReport
	case OrderEnd:
		return kindOrderEnd
	}
	return 0
}

func appendCommand(b []byte, c Command) []byte {
	switch c := c.(type) {
	case Acquire:
		b = appendAcquire(b, c)
		if fields := tagsOf(&c); fields != nil {
			b = appendTags(appendExtras(b, c.Extras), fields)
		} else if !c.isZero() {
			b = appendExtras(b, c.Extras)
		}
	case Cancel:
		b = appendString(appendNumbers(b, c.Tickets), c.By)
	case Extend:
		b = appendUvarints(appendPass(b, c.Pass), c.For)
	case HangUp:
		b = appendUvarints(appendAsk(b, c.Ask), c.Grace)
	case NoteTies:
		b = appendBool(appendNumbers(b, c.Fences), c.Tied)
	case Unsure:
		b = appendString(appendProcess(appendUvarints(b, c.Fence), c.Process), c.Text)
	case Vacate:
		b = appendString(appendString(b, c.Host), c.By)
	case Output:
		b = appendOutput(b, c)
	case Settle:
		b = appendUvarints(b, c.Fence)
	case Release:
		b = appendString(b, c.Owner)
		b = appendID(b, c.ID)
		b = appendStrings(b, c.Locks)
		if b = binary.AppendUvarint(b, uint64(c.Fence)); c.Exit != ExitUnknown {
			b = binary.AppendUvarint(b, uint64(c.Exit))
		}
	case Withdraw:
		b = appendAsk(b, c.Ask)
	case Break:
		b = appendStrings(b, c.Locks)
		b = appendString(b, c.By)
		b = binary.AppendUvarint(b, uint64(c.Fence))
	case ProcessGone:
		b = appendProcess(b, c.Process)
		b = appendNumbers(b, c.Fences)
		b = appendNumbers(b, c.Tickets)
	case Renew:
		b = appendString(b, c.Owner)
		b = binary.AppendUvarint(b, uint64(c.Fence))
		if b = appendBool(b, c.Attach); c.Pin != (Pin{}) || c.PinnedBy != "" {
			b = appendPin(b, c.Pin)
		}
		if c.PinnedBy != "" {
			b = appendString(b, c.PinnedBy)
		}
	case Reclaim:
		b = appendCommand(b, Unpause(c))
	case Vouch:
		b = appendBool(appendNumbers(b, c.Fences), c.Lost)
	case Move:
		b = appendProcess(appendUvarints(appendString(b, c.Owner), c.Fence), c.Process)
	case KeptBy:
		b = appendString(appendUvarints(appendString(b, c.Owner), c.Fence), c.Text)
	case NoteOutside:
		b = appendString(appendUvarints(appendString(b, c.Owner), uint64(c.Fence), c.Turn), c.Text)
	case NodeJoin:
		b = appendString(b, c.Name)
		b = append(b, c.Nonce[:]...)
	case NodeGone:
		b = binary.AppendUvarint(b, uint64(c.Node))
	case NodesAway:
		b = appendNumbers(b, c.Nodes)
	case NodesBack:
		b = appendNumbers(b, c.Nodes)
	case RemoveServer:
		b = appendRemoveServer(b, c)
	case Suspend:
		b = appendSuspend(b, c)
	case Resume:
		b = appendResume(b, c)
	case UseFormat:
		b = binary.AppendUvarint(b, c.Format)
	case RevokeToken:
		b = binary.AppendUvarint(b, c.ID)
	case Pause:
		b = appendPause(b, c)
	case NoteHosts:
		b = appendNoteHosts(b, c)
	case Forget:
		b = appendString(appendUvarints(appendOrigins(b, c.Origins), c.Fence), c.By)
	case SetSlots:
		b = appendSetSlots(b, &c)
	case Note:
		b = appendNote(b, c)
	case Reserve:
		b = appendPass(b, c.Pass)
	case Unreserve:
		b = appendString(appendStrings(appendPass(b, c.Pass), c.Locks), c.By)
	case Unpause:
		b = appendString(append(b, byte(c.Scope)), c.Name)
	case OrderOpen:
		b = appendOrderOpen(b, c)
	case OrderReport:
		b = appendOrderReport(b, c)
	case OrderEnd:
		b = appendOrderEnd(b, c)
	}
	return b
}

func (r *reader) command(kind byte) Command {
	switch kind {
	case kindAcquire:
		return r.acquire()
	case kindAcquireExtras, kindAcquireNotice:
		c := r.acquire()
		if c.Extras = r.extras(); c.isZero() || c.needsNotice() != (kind == kindAcquireNotice) {
			r.fail("a request without the extras that its kind announces")
		}
		return c
	case kindAcquireTagged:
		c := r.acquire()
		c.Extras = r.extras()
		r.someTags(c.tagged)
		return c
	case kindCancel:
		return Cancel{Tickets: readNumbers[Ticket](r), By: r.text(MaxOwner, "user name")}
	case kindExtend:
		return Extend{Pass: r.pass(), For: r.millis()}
	case kindNoteTies:
		return NoteTies{Fences: readNumbers[Fence](r), Tied: r.bool()}
	case kindUnsure:
		return Unsure{Fence: Fence(r.uvarint()), Process: r.process(), Text: r.text(MaxKeptBy, "doubt of a node")}
	case kindVacate:
		return Vacate{Host: r.text(MaxHost, "host name"), By: r.text(MaxOwner, "user name")}
	case kindOutput:
		return r.output()
	case kindSettle:
		return Settle{Fence(r.uvarint())}
	case kindHangUp:
		return HangUp{Ask: r.ask(), Grace: r.millis()}
	case kindNodeReturned:
		return NodeReturned{}
	case kindReclaim:
		return Reclaim(r.unpause())
	case kindRelease, kindReleaseExit:
		c := Release{Owner: r.text(MaxOwner, "owner"), ID: r.id(), Locks: r.names(), Fence: Fence(r.uvarint())}
		if kind == kindReleaseExit {
			if c.Exit = r.exit(); c.Exit == ExitUnknown {
				r.fail("a release without the exit status that its kind announces")
			}
		}
		return c
	case kindWithdraw:
		return Withdraw{Ask: r.ask()}
	case kindBreak, kindBreakNow:
		return Break{Locks: r.names(), By: r.text(MaxOwner, "user name"), Fence: Fence(r.uvarint()), Now: kind == kindBreakNow}
	case kindProcessGone, kindProcessGoneUnwatched:
		return ProcessGone{
			Process: r.process(), Fences: readNumbers[Fence](r), Tickets: readNumbers[Ticket](r),
			Unwatched: kind == kindProcessGoneUnwatched,
		}
	case kindRenew, kindRenewPin, kindRenewPinnedBy:
		c := Renew{Owner: r.text(MaxOwner, "owner"), Fence: Fence(r.uvarint()), Attach: r.bool()}
		if kind == kindRenewPinnedBy {
			c.Pin, c.PinnedBy = r.pin(), r.text(MaxKeptBy, "list of processes")
			if c.PinnedBy == "" {
				r.fail("a renewal without the processes that its kind announces")
			}
		}
		if kind == kindRenewPin {
			if c.Pin = r.pin(); c.Pin == (Pin{}) {
				r.fail("a renewal without the pin that its kind announces")
			}
		}
		return c
	case kindVouch:
		return Vouch{Fences: readNumbers[Fence](r), Lost: r.bool()}
	case kindFindDeadlocks:
		return FindDeadlocks{}
	case kindReprieve:
		return Reprieve{}
	case kindNoteHosts:
		return r.noteHosts()
	case kindForget, kindForgetWait:
		return Forget{Origins: r.origins(MaxForgotten), Fence: Fence(r.uvarint()), By: r.text(MaxOwner, "user name"), Wait: kind == kindForgetWait}
	case kindMove:
		return Move{Owner: r.text(MaxOwner, "owner"), Fence: Fence(r.uvarint()), Process: r.process()}
	case kindNoteOutside:
		return NoteOutside{Owner: r.text(MaxOwner, "owner"), Fence: Fence(r.uvarint()), Turn: r.uvarint(), Text: r.text(MaxKeptBy, "list of work")}
	case kindKeptBy:
		return KeptBy{Owner: r.text(MaxOwner, "owner"), Fence: Fence(r.uvarint()), Text: r.text(MaxKeptBy, "list of processes")}
	case kindSetSlots:
		return r.setSlots()
	case kindReserve:
		return Reserve{Pass: r.pass()}
	case kindNote:
		return r.note()
	case kindUnreserve:
		return Unreserve{Pass: r.pass(), Locks: r.names(), By: r.text(MaxOwner, "user name")}
	case kindTick:
		return Tick{}
	case kindNodeJoin:
		c := NodeJoin{Name: r.text(MaxHost, "node name")}
		copy(c.Nonce[:], r.bytes(len(c.Nonce)))
		return c
	case kindNodeGone:
		return NodeGone{Node: Incarnation(r.uvarint())}
	case kindNodesAway:
		return NodesAway{Nodes: readNumbers[Incarnation](r)}
	case kindNodesBack:
		return NodesBack{Nodes: readNumbers[Incarnation](r)}
	case kindRemoveServer:
		return r.removeServer()
	case kindSuspend:
		return r.suspend()
	case kindResume:
		return r.resume()
	case kindUseFormat:
		return UseFormat{Format: r.format()}
	case kindRevokeToken:
		return RevokeToken{ID: r.uvarint()}
	case kindPause:
		return r.pause()
	case kindUnpause:
		return r.unpause()
	case kindOrderOpen:
		return r.orderOpen()
	case kindOrderReport:
		return r.orderReport()
	case kindOrderEnd:
		return r.orderEnd()
	}
	r.fail("unknown command kind %d", kind)
	return nil
}

func appendAcquire(b []byte, a Acquire) []byte {
	b = appendString(b, a.Owner)
	b = appendID(b, a.ID)
	b = binary.AppendUvarint(b, a.Turn)
	b = appendStrings(b, a.Locks)
	b = append(b, byte(a.Choice), byte(a.Mode))
	b = binary.AppendUvarint(b, uint64(a.Slots))
	b = append(b, flagIf(a.Block, flagBlock)|flagIf(a.Autounlock, flagAutounlock))
	b = appendUvarints(b, a.Limit, a.Lease)
	return appendProcess(b, a.Process)
}

func (r *reader) acquire() Acquire {
	a := Acquire{Owner: r.text(MaxOwner, "owner"), ID: r.id(), Turn: r.uvarint(), Locks: r.names()}
	a.Choice = Choice(r.byte())
	a.Mode = r.mode()
	if a.Choice > All {
		r.fail("unknown choice %d", a.Choice)
	}
	a.Slots = uint32(r.upTo(1<<32-1, "slots"))
	flags := r.byte()
	if flags > flagBlock|flagAutounlock {
		r.fail("unknown flags %#x", flags)
	}
	a.Block, a.Autounlock = flags&flagBlock != 0, flags&flagAutounlock != 0
	a.Limit, a.Lease = r.millis(), r.millis()
	a.Process = r.process()
	return a
}

func (r *reader) mode() Mode {
	m := Mode(r.byte())
	if m > Slots {
		r.fail("unknown mode %d", m)
	}
	return m
}
