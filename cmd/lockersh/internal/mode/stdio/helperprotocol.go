package stdio

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// This file has the private protocol between a helper and the clients for Java and Node.
//
// Each line of the input begins with the number of its call. A new call has a higher number than all earlier ones.
//
//	7 lock ["INSIDE","NAME","OPTION",...]                  begins a call; INSIDE is the value of insideVariable
//	7 try ["INSIDE","NAME","OPTION",...]                   does the same with tryVariable
//	7 adopt ["IDS","NUMBER","HOLD","NAME","OPTION",...]    takes over a call of a killed helper: see orphan
//	7 behind=N                                             precedes the beginning of a call that waits for turnLine
//	7 after=6                                              precedes it too if call 6 is the last of the earlier calls
//	7 close                                                ends the input of a call whose work has not begun
//	7 LINE                                                 is any other line of that input
//
// A line of the output is a number and an event, or "!" and a message for the user. The number 0 means the helper itself.
// The last event of a call is "released", eventSettled, eventAlone or eventRetired.

// HelperArguments start a helper. A lockersh that does not know them prints its version, and no error. Installed
// clients rely on the protocol, so a different one needs another last word.
var HelperArguments = []string{"--stdio", "--version", "calls"}

const (
	verbLock  = "lock"
	verbTry   = "try"
	verbAdopt = "adopt"
	verbClose = closeLine

	behindPrefix = "behind="
	afterPrefix  = "after="
)

const (
	eventReady   = "ready"   // the first line of a helper
	eventIDs     = "ids"     // its message is the IDS for a later adoption of this helper's calls
	eventAlone   = "alone"   // the call has not begun, and needs a lockersh of its own; the message says why
	eventRetired = "retired" // the call has not begun, and needs a new helper; with the number 0, that applies to all calls
	eventAdopted = "adopted" // the helper looks after the hold
	eventSettled = "settled" // the cluster has nothing left of the call
)

const (
	// maxOrder bounds a line of the input. A call with a longer line gets eventAlone.
	maxOrder = 128 << 10
	// maxUnread is how much output may wait for the caller. Beyond that, the helper reads no input, and drops messages.
	maxUnread = 4 << 20
)

// An order is a line of the input.
type order struct {
	number uint64
	verb   string // or a line of the call's input

	// The other fields are for a verb that begins a call.
	tooLong bool // only the number and the verb are known
	inside  string
	orphan  orphan
	name    string
	options []string
}

func (o order) beginsCall() bool {
	return o.verb == verbLock || o.verb == verbTry || o.verb == verbAdopt
}

// readOrders calls use for each whole line, until r ends or fails.
func readOrders(r io.Reader, use func(order, error)) {
	lines := bufio.NewReaderSize(r, maxOrder)
	for {
		line, err := lines.ReadSlice('\n')
		o, wrong := parseOrder(bytes.TrimSuffix(line, []byte("\n")), errors.Is(err, bufio.ErrBufferFull))
		for errors.Is(err, bufio.ErrBufferFull) {
			_, err = lines.ReadSlice('\n')
		}
		if err != nil { // the caller may have died in the middle of a line
			return
		}
		use(o, wrong)
	}
}

// parseOrder reads a line without its end. isCut says that this is only the beginning of the line.
func parseOrder(line []byte, isCut bool) (o order, err error) {
	number, rest, _ := bytes.Cut(line, []byte(" "))
	verb, list, hasList := bytes.Cut(rest, []byte(" "))
	o.verb = string(verb)
	o.number, err = strconv.ParseUint(string(number), 10, numberBits)
	switch {
	case err != nil || o.number == 0:
		return order{}, fmt.Errorf("%s is not the number of a call", transport.Excerpt(string(number)))
	case o.beginsCall() && isCut:
		o.tooLong = true
		return o, nil
	case o.beginsCall():
		return o, o.readWords(list)
	case hasList || len(verb) >= maxInputLine || isCut:
		return order{}, fmt.Errorf("%s is no line for a call", transport.Excerpt(string(rest)))
	}
	return o, nil
}

func (o *order) readWords(list []byte) error {
	before := 1 // the words before the name
	if o.verb == verbAdopt {
		before = 3
	}
	var words []string
	err := json.Unmarshal(list, &words)
	if err != nil || len(words) <= before || strings.Contains(strings.Join(words, ""), "\x00") {
		return fmt.Errorf("%s needs a list of at least %d strings without NUL", o.verb, before+1)
	}
	o.name, o.options = words[before], words[before+1:]
	if o.verb == verbAdopt {
		o.orphan, err = parseOrphan(words[0], words[1], words[2])
	} else {
		o.inside = words[0]
	}
	return err
}

// A lineWriter is the output of a helper. It drops no event, and a caller that reads late blocks no call.
// If the output takes no line at once, a goroutine writes all lines that are due.
type lineWriter struct {
	write    func([]byte)
	tryWrite func([]byte) (written int) // it never waits; may be nil

	mu      sync.Mutex
	pending bytes.Buffer
	written chan struct{} // closed when the pending lines have been written
	writing chan struct{} // the same for the lines before them; nil if no goroutine writes
}

func newLineWriter(write func([]byte)) *lineWriter {
	return &lineWriter{write: write, written: make(chan struct{})}
}

// emit reports whether it has left the line to the goroutine.
func (w *lineWriter) emit(number uint64, e event) (isPending bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending.Write(append(strconv.AppendUint(w.pending.AvailableBuffer(), number, 10), ' '))
	e.encode(&w.pending)
	w.start()
	return w.pending.Len() > 0
}

// Write takes a message.
func (w *lineWriter) Write(text []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending.Len() < maxUnread {
		for line := range bytes.Lines(text) {
			fmt.Fprintf(&w.pending, "!%s\n", bytes.TrimSuffix(line, []byte("\n")))
		}
		w.start()
	}
	return len(text), nil
}

// start writes the pending lines, or makes sure that a goroutine does. The caller holds w.mu.
func (w *lineWriter) start() {
	if w.writing == nil && w.tryWrite != nil {
		w.pending.Next(w.tryWrite(w.pending.Bytes()))
	}
	if w.writing == nil && w.pending.Len() > 0 {
		w.writing = w.written
		go w.run()
	}
}

// run ends when nothing is pending.
func (w *lineWriter) run() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.pending.Len() > 0 {
		text := bytes.Clone(w.pending.Bytes())
		w.pending.Reset()
		w.writing, w.written = w.written, make(chan struct{})
		w.mu.Unlock()
		w.write(text)
		w.mu.Lock()
		close(w.writing)
	}
	w.writing = nil
}

// progress returns how many bytes are pending, and a channel that is closed when all lines so far have been written.
func (w *lineWriter) progress() (pending int, written <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending.Len() > 0 {
		return w.pending.Len(), w.written
	}
	return 0, w.writing
}

// flush waits until all lines so far have been written, but at most for limit.
func (w *lineWriter) flush(limit time.Duration) {
	_, written := w.progress()
	if written != nil {
		select {
		case <-written:
		case <-time.After(limit):
		}
	}
}

func (w *lineWriter) awaitRoom() {
	pending, written := w.progress()
	if pending >= maxUnread {
		<-written
	}
}
