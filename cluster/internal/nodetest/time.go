package nodetest

import (
	"hash/crc32"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Bubble is [testenv.Bubble].
func Bubble(t *testing.T, f func(*testing.T)) {
	t.Helper()
	testenv.Bubble(t, f)
}

// ClockError is how far the wall clock of a simulated host is ahead: less than a second.
func ClockError(host string) time.Duration {
	return time.Duration(crc32.ChecksumIEEE([]byte(host))%1000) * time.Millisecond
}
