package transport

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
)

// RequestOfProcess returns the id of a request of lockersh --for. It is always the same for one process and the
// same locks, so it is no secret.
func RequestOfProcess(pid int32, start uint64, boot string, locks []string) [16]byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %d %s %q", pid, start, boot, slices.Sorted(slices.Values(locks))))
	return [16]byte(sum[:16])
}

// KeyOfRequest returns a number that does not reveal the id of a request, and is never 0.
func KeyOfRequest(id [16]byte) uint64 {
	sum := sha256.Sum256(id[:])
	return binary.BigEndian.Uint64(sum[:]) | 1
}
