package testenv

import "testing"

// Slow leaves a test to make test-all: go test -short skips it. It is for tests that take more than
// about a second, or that need more than Go and the base system.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("not in the quick tier")
	}
}
