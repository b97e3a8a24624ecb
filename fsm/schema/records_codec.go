package schema

import (
	"cmp"
	"encoding/binary"
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file has the bytes of the holds, waiters and runs in a snapshot, and of the small values that all codecs share.

// ReadHold reads a hold of a snapshot into h. The snapshot's version says whether it may have suspensions.
func ReadHold(r *wire.Reader, h *Hold, format uint64, suspensions bool) {
	*h = Hold{Fence: Fence(r.Uvarint()), Ask: readAsk(r), Owner: r.Text(MaxOwner, "owner"), ID: r.ID()}
	h.Locks = readNames(r)
	h.Mode = readMode(r)
	h.Slots = uint32(r.UpTo(math.MaxUint32, "slots"))
	h.Limit, h.Lease = ReadMillis(r), ReadMillis(r)
	h.Granted, h.Renewed = ReadMillis(r), ReadMillis(r)
	h.Process = readProcess(r)
	flags := r.Byte()
	known := byte(flagAutounlock | flagAttached)
	if suspensions {
		known |= flagSuspended | flagResumed
	}
	if format >= FormatRuns {
		known |= flagRun | flagMore | flagDetail | flagTags // check refuses the last three below their format
	}
	if flags&^known != 0 {
		r.Fail("unknown flags %#x", flags)
	}
	h.Autounlock, h.Attached = flags&flagAutounlock != 0, flags&flagAttached != 0
	if flags&flagSuspended != 0 {
		h.Suspended = readSuspension(r)
	}
	if flags&flagResumed != 0 {
		h.Resumed = readSuspension(r)
	}
	if flags&flagRun != 0 {
		h.Run = new(readStart(r))
	}
	if flags&flagMore != 0 {
		readNotice(r, h)
	}
	if flags&flagDetail != 0 {
		readDetail(r, h)
	}
	switch {
	case flags&flagTags == 0:
	case flags&flagDetail == 0:
		r.Fail("a hold with tagged fields, but without details")
	default:
		readSomeTags(r, h.tagged)
	}
	if flags&flagDetail != 0 && !h.NeedsPools() {
		r.Fail("a hold without the details that its flags announce")
	}
}

// ReadWait reads a waiter of a snapshot.
func ReadWait(r *wire.Reader, format uint64) *Wait {
	w := &Wait{QueueNumber: QueueNumber(r.Uvarint()), Ask: readAsk(r), Since: ReadMillis(r), Request: readAcquire(r)}
	if format >= FormatRuns {
		w.Request.Extras, w.Asked = readExtras(r), ReadMoment(r)
	}
	if format >= FormatQueues {
		w.Missed = ReadMillis(r)
	}
	if format >= FormatOutages {
		w.Returned, w.Called = ReadMillis(r), ReadMillis(r)
		readTags(r, w.tagged)
	}
	return w
}

// AppendMoment writes both times of a moment.
func AppendMoment(b []byte, at Moment) []byte { return wire.AppendUvarints(b, at.Table, at.Unix) }

// ReadMoment reads the result of [AppendMoment].
func ReadMoment(r *wire.Reader) Moment { return Moment{Table: ReadMillis(r), Unix: ReadMillis(r)} }

// Flags of a Start. Before FormatQueues, their byte is Start.Sure alone.
const (
	flagSure = 1 << iota
	flagLate
)

// AppendStart writes the start of a run.
func AppendStart(b []byte, s Start) []byte {
	b = append(wire.AppendBool(AppendMoment(b, s.At), s.Once), wire.FlagIf(s.Sure, flagSure)|wire.FlagIf(s.Late != 0, flagLate))
	if s.Late != 0 {
		b = wire.AppendUvarints(b, s.Late)
	}
	return b
}

func readStart(r *wire.Reader) Start {
	s := Start{At: ReadMoment(r), Once: r.Bool()}
	flags := r.UpTo(flagSure|flagLate, "flags")
	if s.Sure = flags&flagSure != 0; flags&flagLate != 0 {
		s.Late = ReadMillis(r)
		if s.Late == 0 {
			r.Fail("a run that is late by 0")
		}
	}
	return s
}

// ReadRun reads a run of a snapshot.
func ReadRun(r *wire.Reader, format uint64) *Run {
	run := &Run{
		Start: readStart(r), Owner: r.Text(MaxOwner, "owner"), ID: r.ID(), Host: r.Text(MaxHost, "host name"),
		Fence: Fence(r.Uvarint()), Took: ReadMillis(r), Cause: Cause(r.UpTo(uint64(LastCause), "cause")), Exit: readExit(r),
	}
	if format >= FormatQueues {
		run.By = r.Text(MaxOwner, "user name")
	}
	if format >= FormatResults {
		run.User, run.Job = r.Text(MaxOwner, "user name"), wire.ReadFields(r, (*Job).Fields)
	}
	if format >= FormatContinuations {
		run.Begun = r.Bool()
	}
	if format >= FormatPrecedence && run.Begun {
		run.Checkpoint = r.Uvarint()
	}
	if format >= FormatOnceJobs && run.Once {
		run.JobName = r.Text(MaxName, "job name")
	}
	run.Described = format >= FormatOnceResults && run.Once && r.Bool()
	if run.Described {
		run.Program, run.Digest, run.Repaired = r.Text(MaxProgram, "command"), r.Uvarint(), r.Bool()
	}
	return run
}

func readExit(r *wire.Reader) Exit { return Exit(r.UpTo(uint64(maxExit), "exit status")) }

// HoldsByName orders holds by their first lock, and then by fence.
func HoldsByName(a, b *Hold) int {
	return cmp.Or(cmp.Compare(a.Locks[0], b.Locks[0]), cmp.Compare(a.Fence, b.Fence))
}

// AppendWait writes a waiter of a snapshot.
func AppendWait(b []byte, w *Wait, format uint64) []byte {
	b = wire.AppendUvarints(b, w.QueueNumber)
	b = appendAsk(b, w.Ask)
	b = wire.AppendUvarints(b, w.Since)
	b = appendAcquire(b, w.Request)
	if format >= FormatRuns {
		b = AppendMoment(appendExtras(b, w.Request.Extras), w.Asked)
	}
	if format >= FormatQueues {
		b = wire.AppendUvarints(b, w.Missed)
	}
	if format >= FormatOutages {
		b = appendTags(wire.AppendUvarints(b, w.Returned, w.Called), tagsOf(w))
	}
	return b
}

// AppendHold writes a hold of a snapshot.
func AppendHold(b []byte, h *Hold) []byte {
	fields := tagsOf(h)
	b = binary.AppendUvarint(b, uint64(h.Fence))
	b = appendAsk(b, h.Ask)
	b = wire.AppendString(b, h.Owner)
	b = wire.AppendID(b, h.ID)
	b = wire.AppendStrings(b, h.Locks)
	b = append(b, byte(h.Mode))
	b = binary.AppendUvarint(b, uint64(h.Slots))
	b = wire.AppendUvarints(b, h.Limit, h.Lease, h.Granted, h.Renewed)
	b = appendProcess(b, h.Process)
	b = append(b, wire.FlagIf(h.Autounlock, flagAutounlock)|wire.FlagIf(h.Attached, flagAttached)|
		wire.FlagIf(h.Suspended != nil, flagSuspended)|wire.FlagIf(h.Resumed != nil, flagResumed)|wire.FlagIf(h.Run != nil, flagRun)|
		wire.FlagIf(h.NoticeFlags() != 0, flagMore)|wire.FlagIf(h.NeedsPools(), flagDetail)|wire.FlagIf(fields != nil, flagTags))
	for _, s := range [...]*Suspension{h.Suspended, h.Resumed} {
		if s != nil {
			b = appendSuspension(b, s)
		}
	}
	if h.Run != nil {
		b = AppendStart(b, *h.Run)
	}
	if h.NoticeFlags() != 0 {
		b = appendNotice(b, h)
	}
	if h.NeedsPools() {
		b = appendDetail(b, h)
	}
	if fields != nil {
		b = appendTags(b, fields)
	}
	return b
}

func appendAsk(b []byte, a Ask) []byte {
	b = binary.AppendUvarint(b, uint64(a.Node))
	return binary.AppendUvarint(b, a.Seq)
}

func appendProcess(b []byte, p Process) []byte {
	b = wire.AppendString(b, p.Host)
	b = binary.AppendUvarint(b, uint64(uint32(p.PID)))
	b = binary.AppendUvarint(b, p.Start)
	return wire.AppendString(b, p.Boot)
}

func readNumbers[T Fence | QueueNumber | Incarnation](r *wire.Reader) []T {
	n := r.Count(MaxNamed, 1, "list")
	if n == 0 {
		return nil
	}
	list := make([]T, n)
	for i := range list {
		list[i] = T(r.Uvarint())
	}
	return list
}

// readNames reads lock names. A repeated name is an error.
func readNames(r *wire.Reader) []string {
	n := r.Count(MaxLocks, 2, "locks")
	if n == 0 {
		return nil
	}
	names := make([]string, n)
	for i := range names {
		names[i] = r.String(MaxName, "lock name")
	}
	if r.Err == nil {
		if err := checkNames(names); err != nil {
			r.Object("%v", err)
		}
	}
	return names
}

// readTexts reads Result.Locks or Result.Broken.
func readTexts(r *wire.Reader, what string) []string {
	n := r.Count(MaxResultNames, 1, what)
	if n == 0 {
		return nil
	}
	list := make([]string, n)
	size := 0
	for i := range list {
		list[i] = r.Text(MaxResultName, what)
		size += len(list[i])
	}
	if size > MaxResultBytes {
		r.Object("%s: %d bytes together are too many", what, size)
	}
	return list
}

// ReadMillis reads a time or a duration.
func ReadMillis(r *wire.Reader) Millis { return Millis(r.Uvarint()) }

func readAsk(r *wire.Reader) Ask {
	return Ask{Node: Incarnation(r.Uvarint()), Seq: r.Uvarint()}
}

func readProcess(r *wire.Reader) Process {
	return Process{
		Host:  r.Text(MaxHost, "host name"),
		PID:   int32(r.UpTo(math.MaxInt32, "process id")),
		Start: r.Uvarint(),
		Boot:  r.Text(MaxHost, "boot id"),
	}
}
