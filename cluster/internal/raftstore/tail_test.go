package raftstore

import "testing"

// If trimZeros dropped too much, the remains of an interrupted append would stay in the segment.
func TestTrimZerosDropsOnlyTrailingZeros(t *testing.T) {
	sizes := []int{0, 1, 4095, 4096, 4097, 3 * 4096}
	for _, kept := range sizes {
		for _, zeros := range sizes {
			b := make([]byte, kept+zeros)
			if kept > 0 {
				b[kept-1] = 0x80
			}
			if got := len(trimZeros(b)); got != kept {
				t.Errorf("%d bytes and then %d zeros: kept %d bytes", kept, zeros, got)
			}
		}
	}
}
