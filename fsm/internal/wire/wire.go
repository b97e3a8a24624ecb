package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// Blob reads a length and that many arbitrary bytes. It returns a copy, or nil for length 0.
func (r *Reader) Blob(bound int, what string) []byte {
	return append([]byte(nil), r.Bytes(r.Count(bound, 1, what))...)
}

// Flags reads a byte of flags. A flag that is not among the known ones is [ErrNewer].
func (r *Reader) Flags(known byte) byte {
	v := r.Byte()
	if unknown := v &^ known; unknown != 0 {
		r.FailNewer("flags %#x are not known here", unknown)
	}
	return v
}

// lookahead is enough bytes for a number, and for a look at the bytes after it.
const lookahead = 2 * binary.MaxVarintLen64

// need makes sure that r.Rest has more than n bytes, unless the data ends earlier. It may overwrite the bytes that
// have been read.
func (r *Reader) need(n int) {
	if r.Source != nil && len(r.Rest) < n+lookahead && r.Err == nil {
		r.Rest = r.Source.Fill(len(r.Rest), n+lookahead)
	}
}

// Keeps reports whether the reader builds a table. If not, it must drop the items of all long lists.
func (r *Reader) Keeps() bool { return r.Source == nil }

var (
	// ErrNewer is returned for data that a later release has written.
	ErrNewer = errors.New("written by a later release of lockerd: upgrade this node")
	// ErrCorrupt is returned for bytes that no release writes.
	ErrCorrupt = errors.New("corrupt")
)

// Version is the first version of every encoding in this package. Snapshots and entries also have
// later versions: see versionSuspended, versionFormat and versionUnix. A decoder returns [ErrNewer]
// for a version that it does not know.
const Version = 1

// AppendUvarints writes the numbers one after the other, without a count.
func AppendUvarints[T ~uint64](b []byte, numbers ...T) []byte {
	for _, v := range numbers {
		b = binary.AppendUvarint(b, uint64(v))
	}
	return b
}

// AppendNumbers writes a count, and then the numbers.
func AppendNumbers[T ~uint64](b []byte, list []T) []byte {
	return AppendUvarints(binary.AppendUvarint(b, uint64(len(list))), list...)
}

// FlagIf returns flag if set is true, or else 0.
func FlagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}

// AppendString writes a length, and then the bytes.
func AppendString[T string | []byte](b []byte, s T) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return append(b, s...)
}

// AppendStrings writes a count, and then the strings.
func AppendStrings(b []byte, list []string) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for _, s := range list {
		b = AppendString(b, s)
	}
	return b
}

// AppendID writes the length 16 and the id. For an id of zeros, it writes only the length 0.
func AppendID(b []byte, id [16]byte) []byte {
	if id == [16]byte{} {
		return append(b, 0)
	}
	b = append(b, 16)
	return append(b, id[:]...)
}

// AppendBool writes the byte 0 or 1.
func AppendBool(b []byte, v bool) []byte { return append(b, FlagIf(v, 1)) }

// PrefixLen inserts the length of dst[start:] at start, as a uvarint.
func PrefixLen(dst []byte, start int) []byte {
	var buf [binary.MaxVarintLen64]byte
	n := binary.PutUvarint(buf[:], uint64(len(dst)-start))
	dst = append(dst, buf[:n]...)
	copy(dst[start+n:], dst[start:len(dst)-n])
	copy(dst[start:], buf[:n])
	return dst
}

// Reader takes fields from the front of Rest. After the first error it returns only zero values.
// Each value has exactly one valid encoding, and any other encoding is an error.
type Reader struct {
	Rest []byte
	Err  error

	Lenient bool   // a checksum covers the data: see Object
	Flaw    error  // the first objection of a lenient reader
	Source  Source // if set, Rest has only a part of the data: see need
}

// A Source feeds a reader with data that is still being written.
type Source interface {
	// Fill returns the last unread bytes of its previous result, and further ones until there are n.
	Fill(unread, n int) []byte
	// StringOf returns string(text), maybe without a copy.
	StringOf(text []byte) string
}

// leeway is how far a count or a length may exceed its bound before even a lenient reader stops.
const leeway = 1 << 20

// Object reports a value that breaks a rule, but has a clear meaning. A lenient reader notes that and goes on:
// the table has worked with this value, and a refusal would lose all holds. Any other reader fails.
func (r *Reader) Object(format string, args ...any) {
	if !r.Lenient {
		r.Fail(format, args...)
	} else if r.Flaw == nil {
		r.Flaw = fmt.Errorf(format, args...)
	}
}

// Fail stops the reader with [ErrCorrupt], unless it has failed already.
func (r *Reader) Fail(format string, args ...any) {
	if r.Err == nil {
		r.Err = fmt.Errorf("%w: "+format, append([]any{ErrCorrupt}, args...)...)
	}
	r.Rest = nil
}

// FailNewer stops the reader with [ErrNewer], unless it has failed already.
func (r *Reader) FailNewer(format string, args ...any) {
	if r.Err == nil {
		r.Err = fmt.Errorf("%w (%s)", ErrNewer, fmt.Sprintf(format, args...))
	}
	r.Rest = nil
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	r.need(1)
	if len(r.Rest) == 0 {
		r.Fail("the data ends too early")
		return 0
	}
	v := r.Rest[0]
	r.Rest = r.Rest[1:]
	return v
}

// Version reads the version of an encoding that has only one.
func (r *Reader) Version() { r.VersionTo(Version) }

// VersionTo reads a version from 1 to last. A higher version is [ErrNewer].
func (r *Reader) VersionTo(last byte) byte {
	v := r.Byte()
	switch {
	case r.Err != nil || v >= Version && v <= last:
	case v > last:
		r.FailNewer("it has version %d, and this release reads up to version %d", v, last)
	default:
		r.Fail("there is no version %d", v)
	}
	return v
}

// Uvarint reads a number in its shortest encoding.
func (r *Reader) Uvarint() uint64 {
	r.need(1)
	v, n := binary.Uvarint(r.Rest)
	if n <= 0 || n > 1 && r.Rest[n-1] == 0 {
		r.Fail("a number is not encoded correctly")
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// UpTo reads a number that is at most bound.
func (r *Reader) UpTo(bound uint64, what string) uint64 {
	v := r.Uvarint()
	if v > bound {
		r.Fail("%s: %d is more than the limit of %d", what, v, bound)
		return 0
	}
	return v
}

// Count reads a number of items. Each item takes at least size bytes, so a number too large
// for the remaining bytes is an error. A lenient reader may return more than bound.
func (r *Reader) Count(bound, size int, what string) int {
	v := r.Uvarint()
	if v > uint64(bound) {
		r.Object("%s: %d is more than the limit of %d", what, v, bound)
	}
	if v > uint64(bound)+leeway {
		r.Fail("%s: %d is far more than the limit of %d", what, v, bound)
		return 0
	}
	n := int(v)
	r.need(n * size)
	if n > len(r.Rest)/size {
		r.Fail("%s: the data ends too early", what)
		return 0
	}
	return n
}

// Bytes returns a slice that is valid until the next read.
func (r *Reader) Bytes(n int) []byte {
	r.need(n)
	if n > len(r.Rest) {
		r.Fail("the data ends too early")
		return nil
	}
	v := r.Rest[:n]
	r.Rest = r.Rest[n:]
	return v
}

// Bool reads the result of [AppendBool].
func (r *Reader) Bool() bool {
	return r.UpTo(1, "flag") == 1
}

func (r *Reader) String(bound int, what string) string {
	b := r.Bytes(r.Count(bound, 1, what))
	if r.Keeps() {
		return string(b)
	}
	return r.Source.StringOf(b)
}

// Text reads a string that [CheckText] allows.
func (r *Reader) Text(bound int, what string) string {
	s := r.String(bound, what)
	if err := CheckText(what, s, bound); err != nil {
		r.Object("%v", err)
	}
	return s
}

// ID reads the result of [AppendID].
func (r *Reader) ID() (id [16]byte) {
	n := r.Byte()
	switch n {
	case 0:
	case 16:
		copy(id[:], r.Bytes(16))
		if id == [16]byte{} {
			r.Fail("an id of zeros")
		}
	default:
		r.Fail("an id of %d bytes", n)
	}
	return id
}

// Sub reads a length n, and returns a reader for the next n bytes.
func (r *Reader) Sub(bound int, what string) Reader {
	b := r.Bytes(r.Count(bound, 1, what)) // may set r.err
	return Reader{Rest: b, Err: r.Err}
}

// End fails if anything is left.
func (r *Reader) End() error {
	if r.Err == nil && len(r.Rest) > 0 {
		r.Fail("%d extra bytes at the end", len(r.Rest))
	}
	return r.Err
}
