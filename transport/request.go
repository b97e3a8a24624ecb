package transport

import (
	"encoding/hex"
	"strconv"
	"time"
)

// Verb is the action that a request asks for.
type Verb uint8

// The verbs of IPC::Locker, then those of proto 2.
const (
	VerbNone Verb = iota // a request without a verb, as IPC::Locker's ping sends it
	VerbLock
	VerbUnlock
	VerbBreak
	VerbStatus
	VerbList
	VerbDeadPID
	VerbVersion
	VerbRestart
	VerbEOF
	VerbProto // "proto 2": the server answers with its name

	VerbRenew
	VerbPing
	VerbCancel
	VerbHolds
	VerbAnchor
	VerbFeatures
	VerbWhy
	VerbMove
	VerbKeptBy
	VerbHere
	VerbReserve
	VerbUnreserve
	VerbWatch
	VerbExtend
	VerbOutput
	VerbFail
)

var verbNames = [...]string{
	VerbNone:      "",
	VerbLock:      "LOCK",
	VerbUnlock:    "UNLOCK",
	VerbBreak:     "BREAK_LOCK",
	VerbStatus:    "STATUS",
	VerbList:      "LOCK_LIST",
	VerbDeadPID:   "DEAD_PID",
	VerbVersion:   "VERSION",
	VerbRestart:   "RESTART",
	VerbEOF:       "EOF",
	VerbProto:     "proto",
	VerbRenew:     "RENEW",
	VerbPing:      "PING",
	VerbCancel:    "CANCEL",
	VerbHolds:     "HOLDS",
	VerbAnchor:    "ANCHOR",
	VerbFeatures:  "FEATURES",
	VerbWhy:       "WHY",
	VerbMove:      "MOVE",
	VerbKeptBy:    "KEPT_BY",
	VerbHere:      "HERE",
	VerbReserve:   "RESERVE",
	VerbUnreserve: "UNRESERVE",
	VerbWatch:     "WATCH",
	VerbExtend:    "EXTEND",
	VerbOutput:    "OUTPUT",
	VerbFail:      "FAIL",
}

// String returns the verb as clients send it.
func (v Verb) String() string {
	if int(v) < len(verbNames) {
		return verbNames[v]
	}
	return "verb " + strconv.Itoa(int(v))
}

// Choice says how many of the named locks a LOCK wants.
type Choice uint8

const (
	ChoiceAny Choice = iota // the first free one
	ChoiceAll               // all at once
)

// Mode says how a lock is shared.
type Mode uint8

const (
	ModeExclusive Mode = iota
	ModeShared
	ModeSlots // at most Request.Slots holders
)

// Request is a verb with the settings that applied when the client sent it. Its slices are
// never changed.
type Request struct {
	Verb  Verb
	Fault *Fault // set if a setting that the verb depends on is invalid; nil if all are valid

	User       string
	Locks      []string // each name once, in the order given
	LocksGen   uint64   // counts the "locks" lines of this connection; see Reader.Narrow
	Block      bool
	Timeout    time.Duration // longest time to hold; 0 = no limit
	Autounlock bool
	Host       string // where process PID runs; "" = the host that the connection comes from
	PID        int32  // 0 = not known

	Proto  int // 1, or 2 after the line "proto 2"; with 1, the fields from ID to Streams are zero
	ID     [16]byte
	Turn   uint64 // for a LOCK: 1 for the first attempt with this ID, 2 for the next, and so on; 0 = not numbered
	Choice Choice
	Mode   Mode
	Slots  uint32
	Lease  time.Duration // 0 = none
	Start  uint64        // start time of process PID, in clock ticks since boot; 0 = not known
	Boot   string
	Wait   time.Duration // longest wait of a LOCK; 0 = no limit
	Fence  uint64        // 0 = none
	Extras

	Streams bool // VerbVersion: the client wants to use the connection for streams

	DeadHost string // VerbDeadPID: the process that has ended
	DeadPID  int32

	Watched *Watched // VerbWatch

	Rest time.Duration // VerbPing: how long the holder would like to wait until its next PING; 0 = as usual
}

// Append writes the request as a client sends it, with the settings first. With Proto 1, the result
// is exactly what IPC::Locker 1.48 and later send. If last is true, Append adds EOF, so the server
// closes the connection after its answer.
//
// With Proto 2, Append also writes settings that have their default values, to override those of an
// earlier request on the connection. The settings pid and hostname are an exception. If PID is 0 and
// Autounlock is false, Append leaves them out, unless the verb is ANCHOR or MOVE. The server then keeps their
// earlier values.
//
// The caller must make sure that lock names, the user and host names contain no white space.
func (q *Request) Append(dst []byte, last bool) []byte {
	if q.Proto >= 2 {
		dst = append(dst, "proto 2\n"...)
	}
	dst = q.AppendAgain(dst)
	if last {
		dst = append(dst, "EOF\n\n"...)
	}
	return dst
}

// AppendAgain is Append for a later request on the same connection. It does not repeat the
// protocol version.
func (q *Request) AppendAgain(dst []byte) []byte {
	if q.Verb == VerbWatch && q.Watched != nil {
		return q.Watched.Append(dst)
	}
	dst = appendLine(dst, "user", q.User)
	dst = appendLine(dst, "locks", q.Locks...)
	switch q.Verb {
	case VerbUnlock:
	case VerbAnchor, VerbMove:
		dst = q.appendProcess(dst)
	default:
		dst = q.appendLockSettings(dst)
	}
	if q.Proto >= 2 {
		dst = q.Extras.appendTo(q.appendProto2(dst))
	}
	if q.Verb == VerbDeadPID {
		dst = appendLine(dst, q.Verb.String(), q.DeadHost, strconv.Itoa(int(q.DeadPID)))
	} else {
		dst = appendLine(dst, q.Verb.String())
	}
	return append(dst, '\n')
}

func (q *Request) appendLockSettings(dst []byte) []byte {
	dst = appendBool(dst, "block", q.Block)
	dst = appendSeconds(dst, "timeout", q.Timeout)
	if q.Autounlock || q.Proto >= 2 {
		dst = appendBool(dst, "autounlock", q.Autounlock)
	}
	if q.Autounlock || (q.Proto >= 2 && q.PID != 0) {
		dst = q.appendProcess(dst)
	}
	return dst
}

func (q *Request) appendProcess(dst []byte) []byte {
	dst = appendLine(dst, "pid", strconv.Itoa(int(q.PID)))
	return appendLine(dst, "hostname", q.Host)
}

func (q *Request) appendProto2(dst []byte) []byte {
	id := hex.EncodeToString(q.ID[:])
	if q.Turn == 0 {
		dst = appendLine(dst, "request", id)
	} else {
		dst = appendLine(dst, "request", id, strconv.FormatUint(q.Turn, 10))
	}
	dst = appendLine(dst, "fence", strconv.FormatUint(q.Fence, 10))
	switch q.Verb {
	case VerbLock, VerbFail:
		dst = q.appendLockTerms(dst)
	case VerbAnchor, VerbMove:
	default:
		if q.Tie == (Tie{}) {
			return dst
		}
	}
	dst = appendLine(dst, "start", strconv.FormatUint(q.Start, 10))
	if q.Boot == "" {
		return appendLine(dst, "boot")
	}
	return appendLine(dst, "boot", q.Boot)
}

// appendLockTerms writes the choice, the mode, the lease and the longest wait of a LOCK.
func (q *Request) appendLockTerms(dst []byte) []byte {
	if q.Choice == ChoiceAll {
		dst = appendLine(dst, "choice", "all")
	} else {
		dst = appendLine(dst, "choice", "any")
	}
	switch q.Mode {
	case ModeShared:
		dst = appendLine(dst, "mode", "shared")
	case ModeSlots:
		dst = appendLine(dst, "mode", "slots", strconv.FormatUint(uint64(q.Slots), 10))
	default:
		dst = appendLine(dst, "mode", "exclusive")
	}
	dst = appendSeconds(dst, "lease", q.Lease)
	return appendSeconds(dst, "wait", q.Wait)
}

// appendLine appends words with a space between them, and a newline.
func appendLine(dst []byte, key string, values ...string) []byte {
	dst = append(dst, key...)
	for _, v := range values {
		dst = append(dst, ' ')
		dst = append(dst, v...)
	}
	return append(dst, '\n')
}

func appendBool(dst []byte, key string, v bool) []byte {
	if v {
		return appendLine(dst, key, "1")
	}
	return appendLine(dst, key, "0")
}

// AppendPing writes a PING alone. For rest, see [Request.Rest].
func AppendPing(dst []byte, rest time.Duration) []byte {
	if rest == 0 {
		return append(dst, "PING\n\n"...)
	}
	return append(appendSeconds(dst, "PING", rest), '\n')
}

func appendSeconds(dst []byte, key string, d time.Duration) []byte {
	return appendLine(dst, key, strconv.FormatFloat(d.Seconds(), 'f', -1, 64))
}
