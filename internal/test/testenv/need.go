package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// NeedProgram returns the path of another product's program, or calls [Missing].
func NeedProgram(t testing.TB, name string) string {
	t.Helper()
	Slow(t)
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, name)
	}
	return path
}

// Missing skips a test that lacks another product. If LOCKERD_REQUIRE_PROGRAMS is set, the test fails.
func Missing(t testing.TB, name string) {
	t.Helper()
	if os.Getenv("LOCKERD_REQUIRE_PROGRAMS") != "" {
		t.Fatalf("%s is not installed", name)
	}
	t.Skipf("%s is not installed, or not in PATH", name)
}
