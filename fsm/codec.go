package fsm

import (
	"encoding/binary"
	"fmt"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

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

// AppendUnixEntryHead appends the start of an entry, with Entry.Unix unless that is 0. The caller appends its encoded proposals.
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
		e.Unix = r.millis()
		if e.Unix == 0 {
			r.fail("the Unix time is 0")
		}
	}
	n := r.count(MaxProposals, 3, "proposals")
	if n > 0 {
		e.Proposals = make([]Proposal, n)
		for i := range e.Proposals {
			e.Proposals[i] = r.proposal()
		}
	}
	err := r.end()
	if err != nil {
		return Entry{}, fmt.Errorf("reading a log entry: %w", err)
	}
	return e, nil
}

// AppendProposal appends the encoding of p, which includes its length:
//
//	version, kind, uvarint length, (Ask, uvarint Floor, fields of the command)
func AppendProposal(dst []byte, p Proposal) []byte {
	kind := kindOf(p.Command)
	dst = append(dst, version, kind)
	start := len(dst)
	dst = appendAsk(dst, p.Ask)
	dst = binary.AppendUvarint(dst, p.Floor)
	if kind != 0 {
		dst = appendCommand(dst, kind, p.Command)
	}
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
	if kind != 0 && commands[kind] == nil {
		r.failNewer("command kind %d is not known here", kind)
	}
	body := r.sub(MaxCommand, "command")
	p := Proposal{Ask: body.ask(), Floor: body.uvarint(), Command: body.command(kind)}
	err := body.end()
	if err != nil && r.err == nil {
		r.err, r.b = err, nil
	}
	return p
}

// appendCommand and reader.command code the commands of every job by hand, because a list of fields allocates.
func appendCommand(b []byte, kind byte, c Command) []byte {
	switch c := c.(type) {
	case Acquire:
		b = appendAcquire(b, c)
		if kind != kindAcquire {
			b = appendExtras(b, c.Extras)
		}
		if kind == kindAcquireTagged {
			b = appendTags(b, tagsOf(&c))
		}
		return b
	case Release:
		b = appendUvarints(appendStrings(appendID(appendString(b, c.Owner), c.ID), c.Locks), c.Fence)
		if kind == kindReleaseExit {
			b = appendUvarints(b, uint64(c.Exit))
		}
		return b
	case Renew:
		b = appendBool(appendUvarints(appendString(b, c.Owner), c.Fence), c.Attach)
		if kind != kindRenew {
			b = appendPin(b, c.Pin)
		}
		if kind == kindRenewPinnedBy || kind == kindRenewPinKind || kind == kindRenewSent {
			b = appendString(b, c.PinnedBy)
		}
		if kind == kindRenewPinKind || kind == kindRenewSent {
			b = appendString(b, string(c.PinKind))
		}
		if kind == kindRenewSent {
			b = appendUvarints(b, c.Sent)
		}
		return b
	case Withdraw:
		return appendAsk(b, c.Ask)
	case ProcessGone:
		return appendNumbers(appendNumbers(appendProcess(b, c.Process), c.Fences), c.Tickets)
	}
	return append(b, commands[kind].encode(c)...) // if b went through the interface, it would move to the heap
}

func (r *reader) command(kind byte) (c Command) {
	switch kind {
	case 0:
		r.fail("unknown command kind 0")
		return nil
	case kindAcquire:
		return r.acquire()
	case kindAcquireExtras, kindAcquireNotice:
		c := r.acquire()
		c.Extras = r.extras()
		if c.isZero() || c.needsNotice() != (kind == kindAcquireNotice) {
			r.fail("a request without the extras that its kind announces")
		}
		return c
	case kindAcquireTagged:
		c := r.acquire()
		c.Extras = r.extras()
		r.someTags(c.tagged)
		return c
	case kindRelease, kindReleaseExit:
		return r.release(kind)
	case kindRenew, kindRenewPin, kindRenewPinnedBy, kindRenewPinKind, kindRenewSent:
		return r.renew(kind)
	case kindWithdraw:
		return Withdraw{Ask: r.ask()}
	case kindProcessGone, kindProcessGoneUnwatched:
		return ProcessGone{
			Process: r.process(), Fences: readNumbers[Fence](r), Tickets: readNumbers[Ticket](r),
			Unwatched: kind == kindProcessGoneUnwatched,
		}
	}
	if r.err == nil { // so the kind is known
		c, *r = commands[kind].decode(kind, *r)
	}
	return c
}

func (r *reader) release(kind byte) Release {
	c := Release{Owner: r.text(MaxOwner, "owner"), ID: r.id(), Locks: r.names(), Fence: Fence(r.uvarint())}
	if kind == kindReleaseExit {
		c.Exit = r.exit()
		if c.Exit == ExitUnknown {
			r.fail("a release without the exit status that its kind announces")
		}
	}
	return c
}

func (r *reader) renew(kind byte) Renew {
	c := Renew{Owner: r.text(MaxOwner, "owner"), Fence: Fence(r.uvarint()), Attach: r.bool()}
	if kind != kindRenew {
		c.Pin = r.pin()
	}
	if kind == kindRenewPinnedBy || kind == kindRenewPinKind || kind == kindRenewSent {
		c.PinnedBy = r.text(MaxKeptBy, "list of processes")
	}
	if kind == kindRenewPinKind || kind == kindRenewSent {
		c.PinKind = fact.Pin(r.text(fact.MaxKind, "kind of pin"))
	}
	if kind == kindRenewSent {
		c.Sent = r.uvarint()
	}
	if c.kind() != kind {
		r.fail("a renewal without the pin or the processes that its kind announces")
	}
	return c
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
