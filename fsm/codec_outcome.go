package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
)

// maxOutcome bounds the encoding of one result or event.
const maxOutcome = 512 << 10

// maxDecodedReason is the longest Result.Reason that a decoder accepts. It is above [MaxReason]
// because earlier builds did not shorten the reason of a refusal, and could write about 1,100 bytes.
const maxDecodedReason = 2 * MaxReason

// resultOfOrder is a bit that is set in the encoded Result.Code if Result.Order follows the other
// fields.
const resultOfOrder = 0x80

// These bits are like resultOfOrder, for Result.Ending, Result.Slots and then the tagged fields.
const (
	resultEnding = 0x40
	resultSlots  = 0x20
	resultTags   = 0x10
)

// AppendResult appends the encoding of r, which includes its length:
//
//	version, uvarint length, fields
func AppendResult(dst []byte, r Result) []byte {
	dst = append(dst, version)
	start := len(dst)
	return prefixLen(appendResult(dst, r), start)
}

// DecodeResult reads one result from the front of b and returns the rest.
func DecodeResult(b []byte) (Result, []byte, error) {
	r := &reader{b: b}
	r.version()
	body := r.sub(maxOutcome, "result")
	v := body.result()
	err := body.end()
	if err != nil {
		return Result{}, nil, fmt.Errorf("reading a result: %w", err)
	}
	return v, r.b, nil
}

func appendResult(b []byte, r Result) []byte {
	fields := tagsOf(&r)
	code := byte(r.Code) | flagIf(fields != nil, resultTags) | flagIf(r.Ending != nil, resultEnding) | flagIf(len(r.Slots) > 0, resultSlots)
	if r.Order != 0 {
		code |= resultOfOrder
	}
	b = append(b, code)
	b = binary.AppendUvarint(b, uint64(r.Fence))
	b = appendStrings(b, r.Locks)
	b = appendString(b, r.Owner)
	b = binary.AppendUvarint(b, uint64(r.Ticket))
	b = binary.AppendUvarint(b, uint64(r.Place))
	b = appendStrings(b, r.Broken)
	b = binary.AppendUvarint(b, uint64(len(r.Checks)))
	for _, c := range r.Checks {
		b = appendString(b, c.Lock)
		b = appendProcess(b, c.Process)
	}
	b = binary.AppendUvarint(b, uint64(r.Node))
	b = appendString(b, r.Reason)
	if r.Order != 0 {
		b = binary.AppendUvarint(b, uint64(r.Order))
	}
	if r.Ending != nil {
		b = appendEnding(b, r.Ending)
	}
	if len(r.Slots) > 0 {
		b = appendSlots(b, r.Slots)
	}
	if fields != nil {
		b = appendTags(b, fields)
	}
	return b
}

func (r *reader) result() Result {
	code := r.byte()
	v := Result{Code: Code(code &^ (resultOfOrder | resultEnding | resultSlots | resultTags))}
	if v.Code > Cancelled {
		r.fail("unknown result code %d", v.Code)
	}
	v.Fence = Fence(r.uvarint())
	v.Locks = r.texts("lock name")
	v.Owner = r.text(MaxOwner, "owner")
	v.Ticket = Ticket(r.uvarint())
	v.Place = int(r.upTo(math.MaxInt32, "place"))
	v.Broken = r.texts("owner")
	n := r.count(MaxLocks, 5, "checks")
	if n > 0 {
		v.Checks = make([]Check, n)
		for i := range v.Checks {
			v.Checks[i] = Check{Lock: r.text(MaxName, "lock name"), Process: r.process()}
		}
	}
	v.Node = Incarnation(r.uvarint())
	v.Reason = r.text(maxDecodedReason, "reason")
	if code&resultOfOrder != 0 {
		v.Order = OrderID(r.uvarint())
		if v.Order == 0 {
			r.fail("an order with the id 0")
		}
	}
	if code&resultEnding != 0 {
		v.Ending = r.ending()
	}
	if code&resultSlots != 0 {
		v.Slots = r.someSlots()
	}
	if code&resultTags != 0 {
		r.someTags(v.tagged)
	}
	return v
}

// AppendEvent appends the encoding of e, which includes its length:
//
//	version, kind, uvarint length, fields
//
// If e.Order is set, it must contain only one node's part (see [Order.For]). Otherwise the
// encoding may be too long to decode.
func AppendEvent(dst []byte, e Event) []byte {
	dst = append(dst, version, byte(e.Kind))
	start := len(dst)
	dst = appendAsk(dst, e.Ask)
	dst = appendBool(dst, e.Waited)
	dst = appendString(dst, e.Owner)
	dst = appendID(dst, e.ID)
	dst = appendStrings(dst, e.Locks)
	dst = binary.AppendUvarint(dst, uint64(e.Fence))
	dst = binary.AppendUvarint(dst, uint64(e.Ticket))
	dst = append(dst, byte(e.Mode))
	dst = appendProcess(dst, e.Process)
	dst = appendBool(dst, e.Autounlock)
	dst = append(dst, byte(e.Cause))
	dst = appendString(dst, e.By)
	dst = binary.AppendUvarint(dst, uint64(e.At))
	if e.Cycle != nil {
		dst = appendCycle(dst, e.Cycle)
	}
	if e.Order != nil {
		dst = appendOrder(dst, e.Order)
	}
	if e.Kind == EventSuspended {
		dst = appendString(dst, e.Context)
	}
	if fields := tagsOf(&e); fields != nil {
		dst = appendTags(appendSlots(dst, e.Slots), fields)
	} else if len(e.Slots) > 0 {
		dst = appendSlots(dst, e.Slots)
	}
	return prefixLen(dst, start)
}

// DecodeEvent reads one event from the front of b and returns the rest.
func DecodeEvent(b []byte) (Event, []byte, error) {
	r := &reader{b: b}
	r.version()
	e := Event{Kind: EventKind(r.byte())}
	switch {
	case e.Kind > EventDeadlock:
		r.failNewer("event kind %d is not known here", e.Kind)
	case e.Kind == 0:
		r.fail("an event of kind 0")
	}
	body := r.sub(maxOutcome, "event")
	e.Ask = body.ask()
	e.Waited = body.bool()
	e.Owner = body.text(MaxOwner, "owner")
	e.ID = body.id()
	e.Locks = body.names()
	e.Fence = Fence(body.uvarint())
	e.Ticket = Ticket(body.uvarint())
	e.Mode = body.mode()
	e.Process = body.process()
	e.Autounlock = body.bool()
	e.Cause = Cause(body.byte())
	if e.Cause > lastCause {
		body.fail("unknown cause %d", e.Cause)
	}
	e.By = body.text(MaxOwner, "user name")
	e.At = body.millis()
	if e.Kind == EventDeadlock {
		e.Cycle = body.cycle()
	}
	if e.OfOrder() {
		e.Order = body.order()
	}
	if e.Kind == EventSuspended {
		e.Context = body.text(MaxContext, "context")
	}
	if len(body.b) > 0 {
		e.Slots = body.slots()
		if e.Slots == nil || len(body.b) > 0 {
			body.someTags(e.tagged)
		}
	}
	err := body.end()
	if err != nil {
		return Event{}, nil, fmt.Errorf("reading an event: %w", err)
	}
	return e, r.b, nil
}
