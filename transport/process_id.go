package transport

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strconv"
)

// RequestOfProcess returns the id of a request of lockersh --for. It is always the same for one process and the
// same locks, so it is no secret.
func RequestOfProcess(pid int32, start uint64, boot string, locks []string) [16]byte {
	// A node computes it for every LOCK. Unlike fmt, these calls allocate nothing for a usual request.
	text := strconv.AppendInt(make([]byte, 0, 256), int64(pid), 10)
	text = strconv.AppendUint(append(text, ' '), start, 10)
	text = append(append(append(text, ' '), boot...), " ["...)
	sorted := append(make([]string, 0, 4), locks...)
	slices.Sort(sorted)
	for i, name := range sorted {
		if i > 0 {
			text = append(text, ' ')
		}
		text = strconv.AppendQuote(text, name)
	}
	sum := sha256.Sum256(append(text, ']'))
	return [16]byte(sum[:16])
}

// KeyOfRequest returns a number that does not reveal the id of a request, and is never 0.
func KeyOfRequest(id [16]byte) uint64 {
	sum := sha256.Sum256(id[:])
	return binary.BigEndian.Uint64(sum[:]) | 1
}
