package stdio

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file has the protocol of --stdio: JSON events on standard output, and exit statuses on standard input.
//
// If a named job closes the input without an exit status, the release comes up to 2 s later, because lockersh waits to see
// whether the caller dies.

// An event is a line that --stdio prints: see docs/reference/stdio.md.
type event struct {
	Event   string              `json:"event"`
	Holder  string              `json:"holder,omitempty"`
	Name    string              `json:"name,omitempty"`
	Names   []string            `json:"names,omitempty"`
	Fence   uint64              `json:"fence,omitempty"`
	Slots   []uint32            `json:"slots,omitzero"`
	Pools   map[string][]uint32 `json:"pools,omitempty"`
	Ticket  string              `json:"ticket,omitempty"`
	Hold    string              `json:"hold,omitempty"`
	Outer   string              `json:"outer,omitempty"`
	Shared  bool                `json:"shared,omitempty"`
	WaitMS  *int64              `json:"wait_ms,omitempty"`
	Cause   string              `json:"cause,omitempty"`
	By      string              `json:"by,omitempty"`
	Message string              `json:"message,omitempty"`
}

func emit(e event) {
	var line bytes.Buffer
	e.encode(&line)
	_, _ = outlet.Stdout().Write(line.Bytes()) // a caller that has closed its end wants no events
}

// encode appends the event as one line.
func (e event) encode(to *bytes.Buffer) {
	e.Holder, e.By = transport.ToUTF8(e.Holder), transport.ToUTF8(e.By)
	out := json.NewEncoder(to)
	out.SetEscapeHTML(false)
	_ = out.Encode(e) // every event has an encoding
}

// emitError leaves room in the outlet for the events of the hold, in case the caller reads late.
func emitError(err error) {
	if outlet.HasRoom() {
		emit(event{Event: "error", Message: err.Error()})
	}
}

// granted describes a grant. The ticket is that of --guests, and hold is the token for insideVariable.
func (s stdioCall) granted(g locker.Grant, ticket, hold string) event {
	e := event{Event: "granted", Fence: s.JobFence(g.Fence), Slots: append([]uint32{}, g.Slots...), Pools: map[string][]uint32{}}
	e.Hold, e.Outer = hold, s.Lender
	for _, name := range g.Locks {
		e.Names = append(e.Names, transport.ToUTF8(name))
		if slots := g.SlotsOf(name); len(slots) > 0 {
			e.Pools[transport.ToUTF8(name)] = slots
		}
	}
	e.Name = e.Names[max(0, slices.Index(g.Locks, s.Request.Locks[0]))]
	if s.Opt.Guests {
		e.Ticket = cmp.Or(ticket, s.Request.Ticket)
	}
	return e
}

// denialCause returns the word for the reason why a request has ended without a grant.
func denialCause(err error) string {
	switch {
	case errors.As(err, new(exitcode.Busy)):
		return "busy"
	case errors.Is(err, locker.ErrSkipped):
		return "skipped"
	case errors.As(err, new(*locker.RunFailedError)):
		return "run-failed"
	case errors.Is(err, locker.ErrReplaced):
		return "replaced"
	case errors.Is(err, locker.ErrCancelled), errors.Is(err, exitcode.ErrInputEnded), errors.As(err, new(exitcode.Signalled)):
		return "cancelled"
	case errors.Is(err, locker.ErrDeadlock):
		return "deadlock"
	case errors.Is(err, locker.ErrStale):
		return "stale"
	case errors.Is(err, locker.ErrNoServer), errors.Is(err, locker.ErrTimeout):
		return "unavailable"
	}
	return "failed"
}

// maxInputLine is the length from which a line of the input is refused without a look at it.
const maxInputLine = 256

// releaseLine counts as the end of the input. A forked child of the caller can keep the input itself open.
const releaseLine = "release"

// closeLine is releaseLine for a call whose work has not begun, so that its hold does not count as a run.
const closeLine = "close"

// unknownLine takes back the status of an earlier line.
const unknownLine = "unknown"

// read reads exit statuses until r ends, or until releaseLine. It passes each other line to refuse, unless the line is blank.
func (in *input) read(r *bufio.Reader, refuse func(error)) {
	for !in.hasLastLine() {
		line, long, err := r.ReadLine()
		if err != nil {
			return
		}
		if long {
			refuse(fmt.Errorf("a line of %d or more bytes is too long for an exit status, and has no effect; to release the lock, write the line release", maxInputLine))
		} else {
			in.take(string(line), refuse)
		}
		for long {
			_, long, _ = r.ReadLine() // after an error, long is false
		}
	}
}

// take applies one line of the input.
func (in *input) take(line string, refuse func(error)) {
	text := strings.TrimSpace(strings.TrimPrefix(line, "\ufeff"))
	status, err := strconv.ParseUint(text, 10, 8)
	switch {
	case text == releaseLine:
		in.released = true
	case text == closeLine:
		in.unused = true
	case text == unknownLine:
		in.status, in.hasStatus = 0, false
	case err == nil:
		in.status, in.hasStatus = uint8(status), true
	case text != "":
		refuse(fmt.Errorf("the line %s is not an exit status from 0 to 255, and has no effect; to release the lock, write the line release", transport.Excerpt(text)))
	}
}
