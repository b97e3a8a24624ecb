package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

var (
	// ErrNewer is returned for data that a later release has written.
	ErrNewer = errors.New("written by a later release of lockerd: upgrade this node")
	// ErrCorrupt is returned for bytes that no release writes.
	ErrCorrupt = errors.New("corrupt")
)

// version is the first version of every encoding in this package. Snapshots and entries also have
// later versions: see versionSuspended, versionFormat and versionUnix. A decoder returns [ErrNewer]
// for a version that it does not know.
const version = 1

// appendUvarints writes the numbers one after the other, without a count.
func appendUvarints[T ~uint64](b []byte, numbers ...T) []byte {
	for _, v := range numbers {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

// appendNumbers writes a count, and then the numbers.
func appendNumbers[T ~uint64](b []byte, list []T) []byte {
	return appendUvarints(binary.AppendUvarint(b, uint64(len(list))), list...)
}

// flagIf returns flag if set is true, or else 0.
func flagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}

func appendString[T string | []byte](b []byte, s T) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

func appendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = appendString(b, s)
	}
	return b
}

// appendID writes the length 16 and the id. For an id of zeros, it writes only the length 0.
func appendID(b []byte, id [16]byte) []byte {
	if id == [16]byte{} {
		return append(b, 0)
	}
	b = append(b, 16)
	return append(b, id[:]...)
}

func appendBool(b []byte, v bool) []byte { return append(b, flagIf(v, 1)) }

func appendAsk(b []byte, a Ask) []byte {
	b = binary.AppendUvarint(b, uint64(a.Node))
	return binary.AppendUvarint(b, a.Seq)
}

func appendProcess(b []byte, p Process) []byte {
	b = appendString(b, p.Host)
	b = binary.AppendUvarint(b, uint64(uint32(p.PID)))
	b = binary.AppendUvarint(b, p.Start)
	return appendString(b, p.Boot)
}

// prefixLen inserts the length of dst[start:] at start, as a uvarint.
func prefixLen(dst []byte, start int) []byte {
	var buf [binary.MaxVarintLen64]byte
	n := binary.PutUvarint(buf[:], uint64(len(dst)-start))
	dst = append(dst, buf[:n]...)
	copy(dst[start+n:], dst[start:len(dst)-n])
	copy(dst[start:], buf[:n])
	return dst
}

// reader takes fields from the front of b. After the first error it returns only zero values.
// Each value has exactly one valid encoding, and any other encoding is an error.
type reader struct {
	b   []byte
	err error

	lenient bool   // a checksum covers the data: see object
	flaw    error  // the first objection of a lenient reader
	back    source // if set, b has only a part of the data: see need
}

// A source feeds a reader with data that is still being written.
type source interface {
	// fill returns the last unread bytes of its previous result, and further ones until there are n.
	fill(unread, n int) []byte
	// stringOf returns string(text), maybe without a copy.
	stringOf(text []byte) string
}

// leeway is how far a count or a length may exceed its bound before even a lenient reader stops.
const leeway = 1 << 20

// object reports a value that breaks a rule, but has a clear meaning. A lenient reader notes that and goes on:
// the table has worked with this value, and a refusal would lose all holds. Any other reader fails.
func (r *reader) object(format string, args ...any) {
	if !r.lenient {
		r.fail(format, args...)
	} else if r.flaw == nil {
		r.flaw = fmt.Errorf(format, args...)
	}
}

// fail stops the reader with [ErrCorrupt], unless it has failed already.
func (r *reader) fail(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: "+format, append([]any{ErrCorrupt}, args...)...)
	}
	r.b = nil
}

// failNewer stops the reader with [ErrNewer], unless it has failed already.
func (r *reader) failNewer(format string, args ...any) {
	if r.err == nil {
		r.err = fmt.Errorf("%w (%s)", ErrNewer, fmt.Sprintf(format, args...))
	}
	r.b = nil
}

func (r *reader) byte() byte {
	r.need(1)
	if len(r.b) == 0 {
		r.fail("the data ends too early")
		return 0
	}
	v := r.b[0]
	r.b = r.b[1:]
	return v
}

func (r *reader) version() { r.versionTo(version) }

// versionTo reads a version from 1 to last. A higher version is [ErrNewer].
func (r *reader) versionTo(last byte) byte {
	v := r.byte()
	switch {
	case r.err != nil || v >= version && v <= last:
	case v > last:
		r.failNewer("it has version %d, and this release reads up to version %d", v, last)
	default:
		r.fail("there is no version %d", v)
	}
	return v
}

func (r *reader) uvarint() uint64 {
	r.need(1)
	v, n := binary.Uvarint(r.b)
	if n <= 0 || n > 1 && r.b[n-1] == 0 {
		r.fail("a number is not encoded correctly")
		return 0
	}
	r.b = r.b[n:]
	return v
}

// upTo reads a number that is at most bound.
func (r *reader) upTo(bound uint64, what string) uint64 {
	v := r.uvarint()
	if v > bound {
		r.fail("%s: %d is more than the limit of %d", what, v, bound)
		return 0
	}
	return v
}

// count reads a number of items. Each item takes at least size bytes, so a number too large
// for the remaining bytes is an error. A lenient reader may return more than bound.
func (r *reader) count(bound, size int, what string) int {
	v := r.uvarint()
	if v > uint64(bound) {
		r.object("%s: %d is more than the limit of %d", what, v, bound)
	}
	if v > uint64(bound)+leeway {
		r.fail("%s: %d is far more than the limit of %d", what, v, bound)
		return 0
	}
	n := int(v)
	r.need(n * size)
	if n > len(r.b)/size {
		r.fail("%s: the data ends too early", what)
		return 0
	}
	return n
}

func readNumbers[T Fence | Ticket | Incarnation](r *reader) []T {
	n := r.count(MaxNamed, 1, "list")
	if n == 0 {
		return nil
	}
	list := make([]T, n)
	for i := range list {
		list[i] = T(r.uvarint())
	}
	return list
}

// bytes returns a slice that is valid until the next read.
func (r *reader) bytes(n int) []byte {
	r.need(n)
	if n > len(r.b) {
		r.fail("the data ends too early")
		return nil
	}
	v := r.b[:n]
	r.b = r.b[n:]
	return v
}

func (r *reader) bool() bool {
	return r.upTo(1, "flag") == 1
}

func (r *reader) string(bound int, what string) string {
	b := r.bytes(r.count(bound, 1, what))
	if r.keeps() {
		return string(b)
	}
	return r.back.stringOf(b)
}

// text reads a string that [checkText] allows.
func (r *reader) text(bound int, what string) string {
	s := r.string(bound, what)
	if err := checkText(what, s, bound); err != nil {
		r.object("%v", err)
	}
	return s
}

// names reads lock names. A repeated name is an error.
func (r *reader) names() []string {
	n := r.count(MaxLocks, 2, "locks")
	if n == 0 {
		return nil
	}
	names := make([]string, n)
	for i := range names {
		names[i] = r.string(MaxName, "lock name")
	}
	if r.err == nil {
		if err := checkNames(names); err != nil {
			r.object("%v", err)
		}
	}
	return names
}

// texts reads Result.Locks or Result.Broken.
func (r *reader) texts(what string) []string {
	n := r.count(maxResultNames, 1, what)
	if n == 0 {
		return nil
	}
	list := make([]string, n)
	size := 0
	for i := range list {
		list[i] = r.text(maxResultName, what)
		size += len(list[i])
	}
	if size > maxResultBytes {
		r.object("%s: %d bytes together are too many", what, size)
	}
	return list
}

func (r *reader) id() (id [16]byte) {
	n := r.byte()
	switch n {
	case 0:
	case 16:
		copy(id[:], r.bytes(16))
		if id == [16]byte{} {
			r.fail("an id of zeros")
		}
	default:
		r.fail("an id of %d bytes", n)
	}
	return id
}

func (r *reader) millis() Millis { return Millis(r.uvarint()) }

func (r *reader) ask() Ask {
	return Ask{Node: Incarnation(r.uvarint()), Seq: r.uvarint()}
}

func (r *reader) process() Process {
	return Process{
		Host:  r.text(MaxHost, "host name"),
		PID:   int32(r.upTo(math.MaxInt32, "process id")),
		Start: r.uvarint(),
		Boot:  r.text(MaxHost, "boot id"),
	}
}

// sub reads a length n, and returns a reader for the next n bytes.
func (r *reader) sub(bound int, what string) reader {
	b := r.bytes(r.count(bound, 1, what)) // may set r.err
	return reader{b: b, err: r.err}
}

// end fails if anything is left.
func (r *reader) end() error {
	if r.err == nil && len(r.b) > 0 {
		r.fail("%d extra bytes at the end", len(r.b))
	}
	return r.err
}
