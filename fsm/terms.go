package fsm

import (
	"errors"
	"fmt"
)

// MaxHoldReason is the largest size of [Terms].Reason, in bytes.
const MaxHoldReason = 256

// Terms are the options of an [Acquire] that need [FormatPools]. Few requests have any. The package
// comment explains them under Pools, Newest wins and Reservations.
type Terms struct {
	Take    uint32 // the number of slots, or of names
	Newest  bool
	Replace bool   // needs Newest
	Reason  string // only shown to people

	// With only a Seal, the request is for a reservation. With a Fence too, it is for a guest of
	// that reservation.
	Pass Pass
}

// Wants returns the request's Terms, or the zero value.
func (x *Extras) Wants() Terms {
	if x.Terms == nil {
		return Terms{}
	}
	return *x.Terms
}

// Detail has the fields of [FormatPools] that few holds need. It is never changed.
type Detail struct {
	Numbers  []uint32 // in slots mode: the same amount for each lock, in the order of the locks; see [Hold.SlotsOf]
	Reason   string
	Pass     Pass // as in the request
	Replace  bool
	Reserved bool // the hold is a reservation, and no longer depends on its requester
}

// Details returns the hold's Detail, or the zero value.
func (h *Hold) Details() Detail {
	if h.Detail == nil {
		return Detail{}
	}
	return *h.Detail
}

// orNil returns the value for Hold.Detail.
func (d Detail) orNil() *Detail {
	if d.Numbers == nil && d.Reason == "" && d.Pass == (Pass{}) && !d.Replace && !d.Reserved {
		return nil
	}
	return new(d)
}

func (a *Acquire) validateTerms() error {
	t := a.Terms
	if t == nil {
		return nil
	}
	switch {
	case t.Take > MaxTake || a.Choice == All && int(t.Take)*len(a.Locks) > MaxTake:
		return fmt.Errorf("a request can take at most %d slots", MaxTake)
	case t.Take > 0 && a.Once != 0:
		return errors.New("a request to run once cannot take slots")
	case t.Newest && !a.Block:
		return errors.New("a request that drops older ones must wait for the lock")
	case t.Replace && (!t.Newest || a.Notice == 0):
		return errors.New("a request to replace a job must also drop older waiters, and needs a notice")
	case t.Replace && (a.Mode != Exclusive || t.Take > 0 || a.Choice == Any && len(a.Locks) > 1 || a.Once != 0):
		return errors.New("a request to replace a job must take all its locks in exclusive mode, and cannot run once")
	case t.Pass == Pass{}:
	case t.Pass.Seal == Seal{}:
		return errPass
	case t.Replace || a.Once != 0 || a.Mode == Shared:
		return errors.New("a request with a ticket cannot be shared, replace a job or run once")
	case t.Pass.Fence != 0 && (t.Take > 0 || t.Newest || a.Mode != Exclusive):
		return errors.New("a request under a reservation gets the reservation's mode and slots, and does not queue")
	case t.Pass.Fence != 0 && a.Failover != 0 && a.Notice == 0:
		return errors.New("a failover time under a reservation needs a notice")
	}
	return checkText("reason", t.Reason, MaxHoldReason)
}

// sameTerms reports whether two requests have the same Terms, apart from their reasons.
func sameTerms(a, b Terms) bool {
	a.Reason = b.Reason
	return a == b
}

func appendTerms(b []byte, t *Terms) []byte {
	b = appendBool(appendBool(appendUvarints(b, uint64(t.Take)), t.Newest), t.Replace)
	return appendPass(appendString(b, t.Reason), t.Pass)
}

func (r *reader) terms() *Terms {
	return &Terms{
		Take: uint32(r.upTo(MaxTake, "slots to take")), Newest: r.bool(), Replace: r.bool(),
		Reason: r.text(MaxHoldReason, "reason"), Pass: r.pass(),
	}
}

// needsPools reports whether the hold has fields of [FormatPools].
func (h *Hold) needsPools() bool {
	return h.Detail != nil || h.Began != Moment{} || h.Waited != 0 || h.Command != ""
}

func appendDetail(b []byte, h *Hold) []byte {
	d := h.Detail
	b = appendString(b, h.Command)
	if b = appendBool(appendUvarints(appendMoment(b, h.Began), h.Waited), d != nil); d == nil {
		return b
	}
	b = appendPass(appendString(appendSlots(b, d.Numbers), d.Reason), d.Pass)
	return appendBool(appendBool(b, d.Replace), d.Reserved)
}

func (r *reader) detail(h *Hold) {
	h.Command = r.text(MaxProgram, "command")
	if h.Began, h.Waited = r.moment(), r.millis(); r.bool() {
		h.Detail = &Detail{Numbers: r.slots(), Reason: r.text(MaxHoldReason, "reason"), Pass: r.pass(), Replace: r.bool(), Reserved: r.bool()}
	}
	if !h.needsPools() {
		r.fail("a hold without the details that its flags announce")
	}
}
