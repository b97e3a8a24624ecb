package schema

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// This file has the notice that tells a holder to stop, and the commands with which a holder or its node reports on a
// running job. See Notice in the comment of package fsm.

// FormatChild is the first format with [NoteChild].
const FormatChild = 10

// NoteChild says that the program of a hold has left it, while a child of that program may still work. It takes
// the place of a [KeptBy], has the same result, and lasts as long. Below format 10, [ForFormat] turns it into one.
type NoteChild struct{ Fence Fence }

func (NoteChild) kind() byte { return kindNoteChild }

func (c NoteChild) validate() error { return KeptBy{Fence: c.Fence}.validate() }

// KeptForChild reports whether a [NoteChild] applies to the hold.
func (h *Hold) KeptForChild() bool {
	return h.Facts().Kept == fact.KeptChild
}

// FormatDeaths is the first format with [NoteExit], [ExitDied], [ExitLeft], Acquire.SignsOff and Event.WantsExit.
const FormatDeaths = 12

// NoteExit says how the process of a hold has ended, or is about to end. It ends nothing, and has no event: the hold
// only gets [ExitDied] or [ExitLeft] if no release comes. The last note counts, and only if [Hold.WantsExit].
// The result is NotHeld as for a [Move]. It needs [FormatDeaths].
type NoteExit struct {
	Owner string // empty if the note comes from a node
	Fence Fence
	Died  bool
}

func (NoteExit) kind() byte { return kindNoteExit }

func (c *NoteExit) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	f.Flag(&c.Died)
}

func (c NoteExit) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return wire.CheckText("owner", c.Owner, MaxOwner)
}

// WantsExit reports whether the hold has a named job and no promise of a status. Only a [NoteExit] can then tell the
// death of its process from a normal exit.
func (h *Hold) WantsExit() bool {
	if h.Call.Name == "" {
		return false
	}
	d := h.Details()
	return !d.Job.Reports && !d.Reserved && !h.IsReservation()
}

// StatusLost is what a client reports for its job if its own clock has ended the hold.
const StatusLost = 76

// withoutDeaths drops the fields that need FormatDeaths.
func withoutDeaths(c Command) Command {
	switch v := c.(type) {
	case Release:
		if v.Exit == ExitDied {
			v.Exit = ExitUnknown
			return v
		}
	}
	return c
}

// FormatFacts is the first format with KeptBy.Kind, Renew.PinKind and NoteWarning.Writes.
const FormatFacts = 13

// Facts says what keeps the hold, what pins it, and where its job writes. Decide by these, and never by
// [Hold.KeptBy], [Hold.PinnedBy] or [Hold.Warning]. The facts affect no grant of the table.
func (h *Hold) Facts() fact.Facts {
	f := h.StatedFacts()
	switch {
	case h.Stranded():
		f.Kept = fact.KeptOutside
	case h.Detail != nil && h.Detail.Child:
		f.Kept = fact.KeptChild
	}
	if h.outlivesHolder() {
		f.Writes = fact.Writes{}
	}
	return f.OrTexts(fact.Texts{KeptBy: h.KeptBy(), PinnedBy: h.PinnedBy(), Warning: h.Warning()})
}

// StatedFacts returns the facts as the holder has stated them. [Hold.Facts] also knows the earlier formats.
func (h *Hold) StatedFacts() fact.Facts {
	if h.trouble == nil || h.trouble.stated == nil {
		return fact.Facts{}
	}
	return *h.trouble.stated
}

// SetStated is for a Hold that is not in the table yet, like the other setters.
func (h *Hold) SetStated(f fact.Facts) {
	t := h.troubles()
	t.stated = factsOrNil(f)
	h.setTrouble(t)
}

func factsOrNil(f fact.Facts) *fact.Facts {
	if f.Kept == "" && f.Pin == "" && f.Writes.Kind == "" {
		return nil
	}
	return new(f)
}

func (h *Hold) setPinKind(kind fact.Pin) {
	if f := h.StatedFacts(); f.Pin != kind {
		f.Pin = kind
		h.SetStated(f)
	}
}

// withoutFacts drops the fields that need FormatFacts. The command's text then stands for them.
func withoutFacts(c Command) Command {
	switch v := c.(type) {
	case KeptBy:
		v.Kind = ""
		return v
	case NoteWarning:
		v.Writes = nil
		return v
	case Renew:
		if v.PinKind != "" { // most renewals need no copy
			v.PinKind = ""
			return v
		}
	}
	return c
}

// kindFields are the fields of kindKeptByKind.
func (c *KeptBy) kindFields(f *wire.Fields) {
	c.fields(f)
	f.Text((*string)(&c.Kind), fact.MaxKind, "kind of processes")
	if f.Reads && c.Kind == "" {
		f.Reader.Fail("a list of processes without its kind")
	}
}

// exitFields are the fields of kindKeptByExit.
func (c *KeptBy) exitFields(f *wire.Fields) {
	c.fields(f)
	f.Text((*string)(&c.Kind), fact.MaxKind, "kind of processes")
	ExitField(f, &c.Exit)
	if f.Reads && c.Exit == ExitUnknown {
		f.Reader.Fail("a list of processes without its exit status")
	}
}

// writesFields are the fields of kindNoteWarningWrites.
func (c *NoteWarning) writesFields(f *wire.Fields) {
	c.fields(f)
	f.Text(&c.Kind, maxWarningKind, "kind of warning")
	if f.Reads {
		c.Writes = new(fact.Writes)
	}
	fieldsOfWrites(c.Writes, f)
}

func fieldsOfWrites(w *fact.Writes, f *wire.Fields) {
	f.Text((*string)(&w.Kind), fact.MaxKind, "kind of writes")
	f.Text(&w.Path, fact.MaxPath, "path")
	wire.ListField(f, &w.Mounts, fact.MaxMounts, 2, "mounts", func(m *fact.Mount) {
		f.Text(&m.Device, fact.MaxDevice, "device")
		f.Text(&m.Source, fact.MaxSource, "source of a mount")
	})
	f.Flag(&w.Incomplete)
}

func checkWrites(w *fact.Writes) error {
	if w == nil {
		return nil
	}
	return cmp.Or(w.Check(), wire.CheckText("path", w.Path, fact.MaxPath))
}

func (t *tags) writes(tag byte, v *fact.Writes) {
	write, read := t.begin(tag, v.Kind != "")
	if write {
		t.written = wire.AppendFields(t.written, *v, fieldsOfWrites)
	} else if read {
		*v = wire.ReadFields(&t.r, fieldsOfWrites)
	}
}

// Note describes an administrator's action. It changes nothing in the table, and only appears in
// [Outcome].Notes, so that all servers can record it. It needs [FormatPools].
type Note struct {
	Action, By string
	Lock       string // the lock that the action is about, if any
	Prefix     bool   // the action is about all locks that begin with Lock
	Host, Text string
}

func (Note) kind() byte { return kindNote }

func (n *Note) texts() []*string { return []*string{&n.Action, &n.By, &n.Lock, &n.Host, &n.Text} }

// Shortened returns a valid note. It cuts each text to [MaxName] bytes.
func (n Note) Shortened() Note {
	for _, s := range n.texts() {
		*s = (*s)[:min(len(*s), MaxName)]
	}
	return n
}

func (n Note) validate() error {
	if n != n.Shortened() {
		return fmt.Errorf("a text of the note is longer than %d bytes", MaxName)
	}
	return nil
}

const (
	// MaxNotice is the longest [Extras].Notice: one hour.
	MaxNotice = Millis(request.MaxNotice)

	// MoveTime is how long an orphaned hold waits for a [Move]: see [ProcessGone].
	MoveTime = Millis(2000)

	// MaxKeptBy is the largest size of [KeptBy].Text, in bytes.
	MaxKeptBy = 512

	// FormatRepeatedMoves is the first format in which a late copy of a [Move] leaves the hold's KeptBy alone.
	FormatRepeatedMoves = 11
)

// Ending says why a hold must end. The hold lasts until its holder has ended the job, but at most
// for [Hold.EndingTime]. An Ending is never changed.
type Ending struct {
	Cause Cause  // CauseBroken, CauseLimit, CauseReplaced, CauseUnreserved or one that GivesWay; any cause if the hold lingers
	By    string // empty with CauseLimit
	At    Millis // Hold.Notice counts from here

	// These fields need CauseBroken and format 15: see Wary breaks in the comment of package fsm.
	Wary     bool `json:",omitempty"` // as in the [Break]
	Outlived bool `json:",omitempty"` // the holder could still work when its time was over
}

// EndingTime returns how long an ending hold may last after Ending.At. That is its Notice, or longer
// with a Failover: a holder that is cut off works on until that time has passed since its last renewal.
// The answer to a later renewal tells of the Ending, so renewals gain at most Failover in all.
// The result is 0 if no time ends the hold: see Awaited holds, Wary breaks and Giving way in the comment of package fsm.
func (h *Hold) EndingTime() Millis {
	if h.GivingWay() {
		return 0
	}
	if h.Ending.Outlived {
		return h.limitedTime()
	}
	if h.IsAwaited() {
		return h.awaitedTime()
	}
	paused := max(h.Renewed+h.Failover, h.Ending.At) - h.Ending.At
	return min(max(paused, h.Notice), h.Notice+h.Failover)
}

// Move ties a hold to another process of the same host. The hold keeps its fence, request and
// deadlines. It is no longer orphaned or stranded, and loses its KeptBy. The result is NotHeld if the hold has
// ended, is suspended, or has another owner.
type Move struct {
	Owner   string
	Fence   Fence
	Process Process
}

// KeptBy sets Hold.KeptBy. The result is NotHeld as for a [Move], but an empty Owner matches any hold.
type KeptBy struct {
	Owner string
	Fence Fence
	Text  string
	Kind  fact.Kept `json:",omitempty"` // what Text names, for programs; it is dropped below format 13

	// Exit says how the command has ended, if Text names only left work. For a run with Once, that is the result
	// of the calls that it skips. It is dropped below [FormatOnceStatus].
	Exit Exit `json:",omitempty"`
}

func (Move) kind() byte { return kindMove }

func (c KeptBy) kind() byte {
	if c.Exit != ExitUnknown {
		return kindKeptByExit
	}
	if c.Kind != "" {
		return kindKeptByKind
	}
	return kindKeptBy
}

func (c Move) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.Process.Host == "" || c.Process.PID == 0:
		return errNoPID
	}
	return cmp.Or(wire.CheckText("owner", c.Owner, MaxOwner), checkProcess(c.Process))
}

func (c KeptBy) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.Exit > maxExit:
		return errors.New("the exit status is above 255")
	}
	return cmp.Or(wire.CheckText("owner", c.Owner, MaxOwner), wire.CheckText("list of processes", c.Text, MaxKeptBy),
		wire.CheckText("kind of processes", string(c.Kind), fact.MaxKind))
}

// These flags say which fields of [FormatNotice] an encoded hold has.
const (
	holdNotice = 1 << iota
	holdEnding
	holdOrphaned
	holdKeptBy
	holdFailover
	holdPinnedBy // needs FormatOutages
)

// NoticeFlags returns the encoded flags of the fields that need [FormatNotice], or 0 if the hold has none.
func (h *Hold) NoticeFlags() byte {
	return wire.FlagIf(h.Notice != 0, holdNotice) | wire.FlagIf(h.Ending != nil, holdEnding) |
		wire.FlagIf(h.Orphaned() != nil, holdOrphaned) | wire.FlagIf(h.KeptBy() != "", holdKeptBy) | wire.FlagIf(h.Failover != 0, holdFailover) |
		wire.FlagIf(h.PinnedBy() != "", holdPinnedBy)
}

// appendNotice writes the flags as a uvarint, and then the fields that are set.
func appendNotice(b []byte, h *Hold) []byte {
	b = wire.AppendUvarints(b, uint64(h.NoticeFlags()))
	if h.Notice != 0 {
		b = wire.AppendUvarints(b, h.Notice)
	}
	if h.Ending != nil {
		b = appendEnding(b, h.Ending)
	}
	if h.Orphaned() != nil {
		b = wire.AppendUvarints(b, *h.Orphaned())
	}
	if h.KeptBy() != "" {
		b = wire.AppendString(b, h.KeptBy())
	}
	if h.Failover != 0 {
		b = appendFailover(b, h)
	}
	if h.PinnedBy() != "" {
		b = wire.AppendString(b, h.PinnedBy())
	}
	return b
}

func readNotice(r *wire.Reader, h *Hold) {
	flags := r.Uvarint()
	if flags&holdNotice != 0 {
		h.Notice = ReadMillis(r)
	}
	if flags&holdEnding != 0 {
		h.Ending = readEnding(r)
	}
	if flags&holdOrphaned != 0 {
		h.SetOrphaned(new(ReadMillis(r)))
	}
	if flags&holdKeptBy != 0 {
		h.SetKeptBy(r.Text(MaxKeptBy, "list of processes"))
	}
	if flags&holdFailover != 0 {
		readFailover(r, h)
	}
	if flags&holdPinnedBy != 0 {
		h.SetPin(h.Pin, r.Text(MaxKeptBy, "list of processes"))
	}
	if flags == 0 || flags != uint64(h.NoticeFlags()) {
		r.Fail("a hold without the fields that its flags %#x announce", flags)
	}
}

// These flags share a byte with the cause of an encoded Ending.
const (
	endingWary     = 0x80
	endingOutlived = 0x40
)

func appendEnding(b []byte, e *Ending) []byte {
	first := byte(e.Cause) | wire.FlagIf(e.Wary, endingWary) | wire.FlagIf(e.Outlived, endingOutlived)
	return wire.AppendUvarints(wire.AppendString(append(b, first), e.By), e.At)
}

func readEnding(r *wire.Reader) *Ending {
	first := r.Byte()
	e := &Ending{Cause: Cause(first &^ (endingWary | endingOutlived)), By: r.Text(MaxOwner, "user name"), At: ReadMillis(r)}
	e.Wary, e.Outlived = first&endingWary != 0, first&endingOutlived != 0
	strayWary, strayOutlived := e.Wary && e.Cause != CauseBroken, e.Outlived && !e.Wary
	if strayWary || strayOutlived {
		r.Fail("a hold cannot be ending with cause %d", first)
	}
	if e.Cause == CauseNone || e.Cause > CauseUnreserved && !e.Cause.GivesWay() {
		r.Fail("a hold cannot be ending with cause %d", e.Cause)
	}
	return e
}

// FormatOutside is the first format with [NoteOutside].
const FormatOutside = 8

// NoteOutside names work of a job that would outlive its processes, such as a container. While Text is
// not empty, the end of the hold's process does not end the hold. The hold is then stranded: it loses
// its Autounlock and is pinned, until a note with an empty Text ends it, or a [Move] gives it a new
// process. A release, a break, its lease and its limit still end it.
//
// Notes can overtake each other, so only the one with the highest Turn counts. The result is as for a
// [KeptBy], and below format 8 the command is one.
type NoteOutside struct {
	Owner string
	Fence Fence
	Turn  uint64
	Text  string
}

func (NoteOutside) kind() byte { return kindNoteOutside }

func (c NoteOutside) keptBy() KeptBy { return KeptBy{Owner: c.Owner, Fence: c.Fence, Text: c.Text} }

func (c NoteOutside) validate() error {
	if c.Turn == 0 {
		return errors.New("a note of outside work needs a turn")
	}
	return c.keptBy().validate()
}

// OutsideEnded returns the last note of a hold whose host has stopped, and with it all work of the job.
func (h *Hold) OutsideEnded() NoteOutside {
	return NoteOutside{Owner: h.Owner, Fence: h.Fence, Turn: math.MaxUint64}
}

// Stranded reports whether only outside work keeps the hold: see [NoteOutside].
func (h *Hold) Stranded() bool { return h.Detail != nil && h.Detail.Stranded && !h.Detail.Reserved }

// FormatSynced is the first format with [NoteGone] and [Synced].
const FormatSynced = 13

// NoteGone is a [HangUp] for a hold with pending writes. The hold outlasts the Grace, and a [Synced] can then end it.
// The holder's return undoes the note, as it undoes a HangUp. NoteGone needs format 13.
type NoteGone HangUp

// Synced says that a process of User has waited for the writes of a hold whose job has ended, in place of a node. It
// ends the hold as a [ProcessGone] does. The result is NotHeld if the hold has ended, or its holder has returned. It is
// Refused for another user or kernel than the hold's. Synced needs format 13.
type Synced struct {
	Fence  Fence
	GoneAt Millis // [Hold.GoneAt], as the process has read it before its wait
	User   string
	Boot   string // as in [Process]
}

func (NoteGone) kind() byte { return kindNoteGone }

func (Synced) kind() byte { return kindSynced }

func (c *NoteGone) fields(f *wire.Fields) { (*HangUp)(c).fields(f) }

func (c *Synced) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Fence)
	wire.NumberField(f, &c.GoneAt)
	f.Text(&c.User, MaxOwner, "user name")
	f.Text(&c.Boot, MaxHost, "boot id")
}

func (c NoteGone) validate() error { return HangUp(c).validate() }

func (c Synced) validate() error {
	return cmp.Or(wire.CheckText("user name", c.User, MaxOwner), wire.CheckText("boot id", c.Boot, MaxHost))
}

// GoneAt returns the end of the grace time of a [NoteGone], or 0.
func (h *Hold) GoneAt() Millis { return h.troubles().goneAt }

// IsGone reports whether the job is known to have ended, so that only its writes keep the hold.
func (h *Hold) IsGone(now Millis) bool { return h.GoneAt() != 0 && now > h.GoneAt() }

// SetGoneAt sets the result of [Hold.GoneAt].
func (h *Hold) SetGoneAt(at Millis) {
	if at != h.GoneAt() {
		t := h.troubles()
		t.goneAt = at
		h.setTrouble(t)
	}
}

// FormatWarning is the first format with [NoteWarning].
// A hold of an earlier format has no warning (I22).
const FormatWarning = 8

const maxWarningKind = warning.MaxKind

// NoteWarning sets the warning of a hold: its holder tells people what is wrong with a job that runs on.
// An empty Text removes the warning. It affects no grant. As with [NoteOutside], only the note with the
// highest Turn counts. The result is NotHeld as for a [Move]. It needs format 8.
type NoteWarning struct {
	Owner string
	Fence Fence
	Turn  uint64
	Text  string
	Kind  string `json:",omitempty"` // a word for programs, such as "unsaved"; it is dropped below format 10

	// Writes, if not nil, is added to the writes of [Hold.Facts], whatever the Turn. It is dropped below format 13.
	Writes *fact.Writes `json:",omitempty"`
}

func (c NoteWarning) kind() byte {
	switch {
	case c.Writes != nil:
		return kindNoteWarningWrites
	case c.Kind != "":
		return kindNoteWarningKind
	}
	return kindNoteWarning
}

// kindFields are the fields of kindNoteWarningKind.
func (c *NoteWarning) kindFields(f *wire.Fields) {
	c.fields(f)
	f.Text(&c.Kind, maxWarningKind, "kind of warning")
	if f.Reads && c.Kind == "" {
		f.Reader.Fail("a warning without its kind")
	}
}

func (c NoteWarning) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.Turn == 0:
		return errors.New("a warning needs a turn")
	}
	return cmp.Or(wire.CheckText("owner", c.Owner, MaxOwner), wire.CheckText("warning", c.Text, MaxKeptBy), wire.CheckText("kind of warning", c.Kind, maxWarningKind),
		checkWrites(c.Writes))
}

// Warning returns the Text of the latest [NoteWarning]. It is empty if the hold has outlived its holder,
// who can then no longer remove it.
func (h *Hold) Warning() string {
	if h.Detail == nil || h.outlivesHolder() {
		return ""
	}
	return h.Detail.Warning
}

func (h *Hold) outlivesHolder() bool { return h.Suspended != nil || h.IsReserved() || h.Stranded() }

// WarningKind returns the Kind of [Hold.Warning], also if an older holder has stated none. It is empty without a warning.
func (h *Hold) WarningKind() string {
	if h.Detail == nil {
		return ""
	}
	return warning.KindOf(h.Detail.WarningKind, h.Warning())
}

// Intruder returns Detail.Intruder while the job runs. That job may have lost an update of the other one.
func (h *Hold) Intruder() string {
	if h.Detail == nil || h.Suspended != nil || h.Detail.Reserved {
		return ""
	}
	return h.Detail.Intruder
}

// FormatWary is the first format with Break.Wary.
const FormatWary = 15
