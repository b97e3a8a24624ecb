package fsm

import "github.com/lockerd/lockerd/internal/rules/request"

// MaxHoldReason is the largest size of [Terms].Reason, in bytes.
const MaxHoldReason = request.MaxReason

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

	// OwnSeal is for a part with Acquire.Guests. The part's ticket has this seal, and the Fence of Pass.
	// It needs format 8.
	OwnSeal Seal `json:",omitzero"`
}

// Wants returns the request's Terms, or the zero value.
func (x *Extras) Wants() Terms {
	if x.Terms == nil {
		return Terms{}
	}
	return *x.Terms
}

// Detail has the fields of [FormatPools] that few holds need. It is never changed. Every hold of a pool has one,
// so small fields stand together.
type Detail struct {
	Numbers  []uint32 // of its slots, in the order of the locks; see [Hold.SlotsOf]
	Reason   string
	Pass     Pass // as in the request
	Replace  bool
	Reserved bool  // the hold is a reservation or lingers, and no longer depends on its requester
	proof    proof // see [Detail.Proven] and [Detail.PublicID]

	// These fields need format 7.
	Guests  bool     `json:",omitempty"` // as in the request
	Part    bool     `json:",omitempty"` // the guest has slots or locks that no other part has
	Awaited bool     `json:",omitempty"` // a notice from another job does not run out while the holder may work
	Exit    Exit     `json:",omitempty"` // of the job, while its hold lingers; before that, see [NoteExit]
	Amounts []Amount `json:",omitempty"` // as in the request
	Takes   []uint32 `json:",omitempty"` // how many of Numbers each lock has; nil in slots mode, where all have the same amount

	ReturnBy Millis `json:",omitempty"` // see [Hold.ReturnBy]; needs format 7
	Unsure   string `json:",omitempty"` // see [Hold.Unsure]; needs format 8
	Tied     bool   `json:",omitempty"` // see [NoteTies]
	HadTies  bool   `json:",omitempty"` // see [Hold.HadTies]; needs format 9
	Child    bool   `json:",omitempty"` // see [NoteChild]; needs format 10

	// These fields are as in [Acquire], and need format 11.
	ImpliedName bool `json:",omitempty"`
	Anchors     bool `json:",omitempty"`

	Continues bool `json:",omitempty"` // the holder has said that its work goes on from a checkpoint; needs [FormatResults]
	Repeats   bool `json:",omitempty"` // see [NoteCheckpoint]; needs format 11

	// These fields need format 8: see [NoteOutside].
	Stranded    bool   `json:",omitempty"`
	Outside     string `json:",omitempty"`
	OutsideTurn uint64 `json:",omitempty"`

	// These fields need format 8: see [NoteWarning].
	Warning     string `json:",omitempty"`
	WarningTurn uint64 `json:",omitempty"`

	// A suspended hold keeps these for [Resume]. They need format 8.
	SavedFailover Millis `json:",omitempty"`
	SavedNotice   Millis `json:",omitempty"`

	OwnSeal Seal   `json:",omitzero"`  // as in the request
	User    string `json:",omitempty"` // as in the first request

	// These fields need format 8: see [Yield].
	PreemptAfter Millis `json:",omitempty"`
	Priority     int32  `json:",omitempty"` // of the request; 0 without PreemptAfter
	Movable      bool   `json:",omitempty"`
	Ripe         bool   `json:",omitempty"` // PreemptAfter has passed

	MayStay     bool `json:",omitempty"` // see [Stay]; needs format 10
	StartedOver bool `json:",omitempty"` // it has begun anew, although the job's last run has not succeeded; needs format 12

	// These fields need [FormatResults].
	Job          Job      `json:",omitzero"`  // as in the request
	Alternatives []string `json:",omitempty"` // of a job or a reservation: the locks that the request would have taken instead

	// These fields need format 9: see [NoteCheckpoint].
	Checkpoint     uint64 `json:",omitempty"`
	CheckpointTurn uint64 `json:",omitempty"`

	WarningKind string `json:",omitempty"` // see [NoteWarning]; needs format 10
	Intruder    string `json:",omitempty"` // the owner of the last other hold of its whole lock since the run that it continues; needs format 12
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
	if d.isZero() {
		return nil
	}
	return new(d)
}

func (d *Detail) isZero() bool {
	return d.Numbers == nil && d.Reason == "" && d.Pass == (Pass{}) && !d.Replace && !d.Reserved && formatOfTags(d) == 0
}

// detailFlags has the fields of a Detail that ordinary jobs set. Job.Digest is 0.
type detailFlags struct {
	job                                 Job
	tied, hadTies, impliedName, anchors bool
	proven, publicID                    bool
	exit                                Exit
}

// shareDetail gives all holds the same Detail if it has only the same flags, because a Detail is larger than
// a Hold. Call it before anybody has seen h.
func (m *Machine) shareDetail(h *Hold) {
	if h.Detail == nil || h.Detail.Job.Digest != 0 {
		return
	}
	flags := detailFlags{h.Detail.Job, h.Detail.Tied, h.Detail.HadTies, h.Detail.ImpliedName, h.Detail.Anchors, h.Detail.Proven(), h.Detail.PublicID(), h.Detail.Exit}
	known := m.flagDetails[flags]
	if known == h.Detail {
		return
	}
	rest := *h.Detail
	rest.Exit = ExitUnknown
	rest.setProof(false, false)
	rest.Job, rest.Tied, rest.HadTies, rest.ImpliedName, rest.Anchors = Job{}, false, false, false, false
	switch {
	case !rest.isZero():
	case known == nil:
		m.flagDetails[flags] = h.Detail
	default:
		h.Detail = known
	}
}

// rules returns the request in the form in which package request checks it.
func (a *Acquire) rules() request.Terms {
	t := a.Wants()
	return request.Terms{
		Locks: len(a.Locks), All: a.Choice == All, Shared: a.Mode == Shared, Try: !a.Block,
		Slots: a.Slots, Take: t.Take, Amounts: a.Amounts, Priority: int(a.Priority), Inside: len(a.Inside),
		Newest: t.Newest, Replace: t.Replace, Retry: a.Retry, Reserve: t.Pass.Reserves(), Guest: t.Pass.Fence != 0, Guests: a.Guests,
		Once: uint64(a.Once), Notice: uint64(a.Notice), Lease: uint64(a.Lease), Failover: uint64(a.Failover),
		PreemptAfter: uint64(a.PreemptAfter), Movable: a.Movable, Seniority: uint64(a.Seniority),
	}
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
	hasTaggedTrouble := h.trouble != nil && formatOfTags(h) != 0 // tags follow the details
	return h.Detail != nil || h.Began != Moment{} || h.Waited != 0 || h.Command != "" || h.Call.stated() || hasTaggedTrouble
}

func appendDetail(b []byte, h *Hold) []byte {
	d := h.Detail
	b = appendString(b, h.Command)
	b = appendBool(appendUvarints(appendMoment(b, h.Began), h.Waited), d != nil)
	if d == nil {
		return b
	}
	b = appendPass(appendString(appendSlots(b, d.Numbers), d.Reason), d.Pass)
	return appendBool(appendBool(b, d.Replace), d.Reserved)
}

func (r *reader) detail(h *Hold) {
	h.Command = r.text(MaxProgram, "command")
	h.Began, h.Waited = r.moment(), r.millis()
	hasDetail := r.bool()
	if hasDetail {
		h.Detail = &Detail{Numbers: r.slots(), Reason: r.text(MaxHoldReason, "reason"), Pass: r.pass(), Replace: r.bool(), Reserved: r.bool()}
	}
}
