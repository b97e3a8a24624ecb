package schema

import (
	"encoding/binary"
	"fmt"

	"github.com/lockerd/lockerd/fsm/internal/wire"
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
		dst = binary.AppendUvarint(append(dst, wire.Version), uint64(now))
	} else {
		dst = AppendMoment(append(dst, versionUnix), Moment{now, unix})
	}
	return binary.AppendUvarint(dst, uint64(proposals))
}

// DecodeEntry decodes an entry that [AppendEntry] encoded. It returns [wire.ErrNewer] if the entry
// contains a version, a format, a command kind or an order flag from a later release. For any other
// bad input it returns [wire.ErrCorrupt].
func DecodeEntry(b []byte) (Entry, error) {
	if len(b) > MaxEntry {
		return Entry{}, fmt.Errorf("reading a log entry: %w: %d bytes long", wire.ErrCorrupt, len(b))
	}
	r := &wire.Reader{Rest: b}
	v := r.VersionTo(versionUnix)
	e := Entry{Now: ReadMillis(r)}
	if v == versionUnix {
		e.Unix = ReadMillis(r)
		if e.Unix == 0 {
			r.Fail("the Unix time is 0")
		}
	}
	n := r.Count(MaxProposals, 3, "proposals")
	if n > 0 {
		e.Proposals = make([]Proposal, n)
		for i := range e.Proposals {
			e.Proposals[i] = readProposal(r)
		}
	}
	err := r.End()
	if err != nil {
		return Entry{}, fmt.Errorf("reading a log entry: %w", err)
	}
	return e, nil
}

// AppendProposal appends the encoding of p, which includes its length:
//
//	version, kind, uvarint length, (Ask, uvarint Floor, fields of the command)
func AppendProposal(dst []byte, p Proposal) []byte {
	kind := KindOf(p.Command)
	dst = append(dst, wire.Version, kind)
	start := len(dst)
	dst = appendAsk(dst, p.Ask)
	dst = binary.AppendUvarint(dst, p.Floor)
	if kind != 0 {
		dst = appendCommand(dst, kind, p.Command)
	}
	return wire.PrefixLen(dst, start)
}

// DecodeProposal reads one proposal from the front of b and returns the rest.
func DecodeProposal(b []byte) (Proposal, []byte, error) {
	r := &wire.Reader{Rest: b}
	p := readProposal(r)
	if r.Err != nil {
		return Proposal{}, nil, fmt.Errorf("reading a proposal: %w", r.Err)
	}
	return p, r.Rest, nil
}

func readProposal(r *wire.Reader) Proposal {
	r.Version()
	kind := r.Byte()
	if kind != 0 && commands[kind] == nil {
		r.FailNewer("command kind %d is not known here", kind)
	}
	body := r.Sub(MaxCommand, "command")
	p := Proposal{Ask: readAsk(&body), Floor: body.Uvarint(), Command: readCommand(&body, kind)}
	err := body.End()
	if err != nil && r.Err == nil {
		r.Err, r.Rest = err, nil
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
		b = wire.AppendUvarints(wire.AppendStrings(wire.AppendID(wire.AppendString(b, c.Owner), c.ID), c.Locks), c.Fence)
		if kind == kindReleaseExit {
			b = wire.AppendUvarints(b, uint64(c.Exit))
		}
		return b
	case Renew:
		b = wire.AppendBool(wire.AppendUvarints(wire.AppendString(b, c.Owner), c.Fence), c.Attach)
		if kind != kindRenew {
			b = appendPin(b, c.Pin)
		}
		if kind == kindRenewPinnedBy || kind == kindRenewPinKind || kind == kindRenewSent {
			b = wire.AppendString(b, c.PinnedBy)
		}
		if kind == kindRenewPinKind || kind == kindRenewSent {
			b = wire.AppendString(b, string(c.PinKind))
		}
		if kind == kindRenewSent {
			b = wire.AppendUvarints(b, c.Sent)
		}
		return b
	case Withdraw:
		return appendAsk(b, c.Ask)
	case ProcessGone:
		return wire.AppendNumbers(wire.AppendNumbers(appendProcess(b, c.Process), c.Fences), c.QueueNumbers)
	}
	return append(b, commands[kind].encode(c)...) // if b went through the interface, it would move to the heap
}

func readCommand(r *wire.Reader, kind byte) (c Command) {
	switch kind {
	case 0:
		r.Fail("unknown command kind 0")
		return nil
	case kindAcquire:
		return readAcquire(r)
	case kindAcquireExtras, kindAcquireNotice:
		c := readAcquire(r)
		c.Extras = readExtras(r)
		if c.isZero() || c.NeedsNotice() != (kind == kindAcquireNotice) {
			r.Fail("a request without the extras that its kind announces")
		}
		return c
	case kindAcquireTagged:
		c := readAcquire(r)
		c.Extras = readExtras(r)
		readSomeTags(r, c.tagged)
		return c
	case kindRelease, kindReleaseExit:
		return readRelease(r, kind)
	case kindRenew, kindRenewPin, kindRenewPinnedBy, kindRenewPinKind, kindRenewSent:
		return readRenew(r, kind)
	case kindWithdraw:
		return Withdraw{Ask: readAsk(r)}
	case kindProcessGone, kindProcessGoneUnwatched:
		return ProcessGone{
			Process: readProcess(r), Fences: readNumbers[Fence](r), QueueNumbers: readNumbers[QueueNumber](r),
			Unwatched: kind == kindProcessGoneUnwatched,
		}
	}
	if r.Err == nil { // so the kind is known
		c, *r = commands[kind].decode(kind, *r)
	}
	return c
}

func readRelease(r *wire.Reader, kind byte) Release {
	c := Release{Owner: r.Text(MaxOwner, "owner"), ID: r.ID(), Locks: readNames(r), Fence: Fence(r.Uvarint())}
	if kind == kindReleaseExit {
		c.Exit = readExit(r)
		if c.Exit == ExitUnknown {
			r.Fail("a release without the exit status that its kind announces")
		}
	}
	return c
}

func readRenew(r *wire.Reader, kind byte) Renew {
	c := Renew{Owner: r.Text(MaxOwner, "owner"), Fence: Fence(r.Uvarint()), Attach: r.Bool()}
	if kind != kindRenew {
		c.Pin = readPin(r)
	}
	if kind == kindRenewPinnedBy || kind == kindRenewPinKind || kind == kindRenewSent {
		c.PinnedBy = r.Text(MaxKeptBy, "list of processes")
	}
	if kind == kindRenewPinKind || kind == kindRenewSent {
		c.PinKind = fact.Pin(r.Text(fact.MaxKind, "kind of pin"))
	}
	if kind == kindRenewSent {
		c.Sent = r.Uvarint()
	}
	if c.kind() != kind {
		r.Fail("a renewal without the pin or the processes that its kind announces")
	}
	return c
}

func appendAcquire(b []byte, a Acquire) []byte {
	b = wire.AppendString(b, a.Owner)
	b = wire.AppendID(b, a.ID)
	b = binary.AppendUvarint(b, a.Turn)
	b = wire.AppendStrings(b, a.Locks)
	b = append(b, byte(a.Choice), byte(a.Mode))
	b = binary.AppendUvarint(b, uint64(a.Slots))
	b = append(b, wire.FlagIf(a.Block, flagBlock)|wire.FlagIf(a.Autounlock, flagAutounlock))
	b = wire.AppendUvarints(b, a.Limit, a.Lease)
	return appendProcess(b, a.Process)
}

func readAcquire(r *wire.Reader) Acquire {
	a := Acquire{Owner: r.Text(MaxOwner, "owner"), ID: r.ID(), Turn: r.Uvarint(), Locks: readNames(r)}
	a.Choice = Choice(r.Byte())
	a.Mode = readMode(r)
	if a.Choice > All {
		r.Fail("unknown choice %d", a.Choice)
	}
	a.Slots = uint32(r.UpTo(1<<32-1, "slots"))
	flags := r.Byte()
	if flags > flagBlock|flagAutounlock {
		r.Fail("unknown flags %#x", flags)
	}
	a.Block, a.Autounlock = flags&flagBlock != 0, flags&flagAutounlock != 0
	a.Limit, a.Lease = ReadMillis(r), ReadMillis(r)
	a.Process = readProcess(r)
	return a
}

func readMode(r *wire.Reader) Mode {
	m := Mode(r.Byte())
	if m > Slots {
		r.Fail("unknown mode %d", m)
	}
	return m
}
