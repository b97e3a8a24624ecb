package transport

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// The holds of earlier releases have ids from this text, so it must never change.
func FuzzRequestOfProcess(f *testing.F) {
	f.Add(int32(7), uint64(9), "boot/1", "a")
	f.Add(int32(-1), uint64(1)<<63, "", "z \"ä\xff\\ b a c "+strings.Repeat("x", 300))
	f.Add(int32(0), uint64(0), "b", "")
	f.Fuzz(func(t *testing.T, pid int32, start uint64, boot, names string) {
		locks := strings.Fields(names)
		got := RequestOfProcess(pid, start, boot, locks)
		want := sha256.Sum256(fmt.Appendf(nil, "%d %d %s %q", pid, start, boot, slices.Sorted(slices.Values(locks))))
		if got != [16]byte(want[:16]) || !slices.Equal(locks, strings.Fields(names)) {
			t.Errorf("got %x and the locks %q, want %x and the locks in their order", got, locks, want[:16])
		}
	})
}
