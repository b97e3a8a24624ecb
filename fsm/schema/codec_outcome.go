package schema

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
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
	dst = append(dst, wire.Version)
	start := len(dst)
	return wire.PrefixLen(AppendResultFields(dst, r), start)
}

// DecodeResult reads one result from the front of b and returns the rest.
func DecodeResult(b []byte) (Result, []byte, error) {
	r := &wire.Reader{Rest: b}
	r.Version()
	body := r.Sub(maxOutcome, "result")
	v := ReadResult(&body)
	err := body.End()
	if err != nil {
		return Result{}, nil, fmt.Errorf("reading a result: %w", err)
	}
	return v, r.Rest, nil
}

// AppendResultFields writes a result without a version, as a snapshot stores it.
func AppendResultFields(b []byte, r Result) []byte {
	fields := tagsOf(&r)
	code := byte(r.Code) | wire.FlagIf(fields != nil, resultTags) | wire.FlagIf(r.Ending != nil, resultEnding) | wire.FlagIf(len(r.Slots) > 0, resultSlots)
	if r.Order != 0 {
		code |= resultOfOrder
	}
	b = append(b, code)
	b = binary.AppendUvarint(b, uint64(r.Fence))
	b = wire.AppendStrings(b, r.Locks)
	b = wire.AppendString(b, r.Owner)
	b = binary.AppendUvarint(b, uint64(r.QueueNumber))
	b = binary.AppendUvarint(b, uint64(r.Place))
	b = wire.AppendStrings(b, r.Broken)
	b = binary.AppendUvarint(b, uint64(len(r.Checks)))
	for _, c := range r.Checks {
		b = wire.AppendString(b, c.Lock)
		b = appendProcess(b, c.Process)
	}
	b = binary.AppendUvarint(b, uint64(r.Node))
	b = wire.AppendString(b, r.Reason)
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

// ReadResult reads what [AppendResultFields] has written.
func ReadResult(r *wire.Reader) Result {
	code := r.Byte()
	v := Result{Code: Code(code &^ (resultOfOrder | resultEnding | resultSlots | resultTags))}
	if v.Code > Cancelled {
		r.Fail("unknown result code %d", v.Code)
	}
	v.Fence = Fence(r.Uvarint())
	v.Locks = readTexts(r, "lock name")
	v.Owner = r.Text(MaxOwner, "owner")
	v.QueueNumber = QueueNumber(r.Uvarint())
	v.Place = int(r.UpTo(math.MaxInt32, "place"))
	v.Broken = readTexts(r, "owner")
	n := r.Count(MaxLocks, 5, "checks")
	if n > 0 {
		v.Checks = make([]Check, n)
		for i := range v.Checks {
			v.Checks[i] = Check{Lock: r.Text(MaxName, "lock name"), Process: readProcess(r)}
		}
	}
	v.Node = Incarnation(r.Uvarint())
	v.Reason = r.Text(maxDecodedReason, "reason")
	if code&resultOfOrder != 0 {
		v.Order = OrderID(r.Uvarint())
		if v.Order == 0 {
			r.Fail("an order with the id 0")
		}
	}
	if code&resultEnding != 0 {
		v.Ending = readEnding(r)
	}
	if code&resultSlots != 0 {
		v.Slots = readSomeSlots(r)
	}
	if code&resultTags != 0 {
		readSomeTags(r, v.tagged)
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
	dst = append(dst, wire.Version, byte(e.Kind))
	start := len(dst)
	dst = appendAsk(dst, e.Ask)
	dst = wire.AppendBool(dst, e.Waited)
	dst = wire.AppendString(dst, e.Owner)
	dst = wire.AppendID(dst, e.ID)
	dst = wire.AppendStrings(dst, e.Locks)
	dst = binary.AppendUvarint(dst, uint64(e.Fence))
	dst = binary.AppendUvarint(dst, uint64(e.QueueNumber))
	dst = append(dst, byte(e.Mode))
	dst = appendProcess(dst, e.Process)
	dst = wire.AppendBool(dst, e.Autounlock)
	dst = append(dst, byte(e.Cause))
	dst = wire.AppendString(dst, e.By)
	dst = binary.AppendUvarint(dst, uint64(e.At))
	if e.Cycle != nil {
		dst = AppendCycle(dst, e.Cycle)
	}
	if e.Order != nil {
		dst = AppendOrder(dst, e.Order)
	}
	if e.Kind == EventSuspended {
		dst = wire.AppendString(dst, e.Context)
	}
	if fields := tagsOf(&e); fields != nil {
		dst = appendTags(appendSlots(dst, e.Slots), fields)
	} else if len(e.Slots) > 0 {
		dst = appendSlots(dst, e.Slots)
	}
	return wire.PrefixLen(dst, start)
}

// DecodeEvent reads one event from the front of b and returns the rest.
func DecodeEvent(b []byte) (Event, []byte, error) {
	r := &wire.Reader{Rest: b}
	r.Version()
	e := Event{Kind: EventKind(r.Byte())}
	switch {
	case e.Kind > EventDeadlock:
		r.FailNewer("event kind %d is not known here", e.Kind)
	case e.Kind == 0:
		r.Fail("an event of kind 0")
	}
	body := r.Sub(maxOutcome, "event")
	e.Ask = readAsk(&body)
	e.Waited = body.Bool()
	e.Owner = body.Text(MaxOwner, "owner")
	e.ID = body.ID()
	e.Locks = readNames(&body)
	e.Fence = Fence(body.Uvarint())
	e.QueueNumber = QueueNumber(body.Uvarint())
	e.Mode = readMode(&body)
	e.Process = readProcess(&body)
	e.Autounlock = body.Bool()
	e.Cause = Cause(body.Byte())
	if e.Cause > LastCause {
		body.Fail("unknown cause %d", e.Cause)
	}
	e.By = body.Text(MaxOwner, "user name")
	e.At = ReadMillis(&body)
	if e.Kind == EventDeadlock {
		e.Cycle = ReadCycle(&body)
	}
	if e.OfOrder() {
		e.Order = readOrder(&body)
	}
	if e.Kind == EventSuspended {
		e.Context = body.Text(MaxContext, "context")
	}
	if len(body.Rest) > 0 {
		e.Slots = readSlots(&body)
		if e.Slots == nil || len(body.Rest) > 0 {
			readSomeTags(&body, e.tagged)
		}
	}
	err := body.End()
	if err != nil {
		return Event{}, nil, fmt.Errorf("reading an event: %w", err)
	}
	return e, r.Rest, nil
}
