package testenv

import (
	"flag"
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"
)

// Slow leaves a test to make check and make test-all: go test -short skips it. It is for tests that
// take more than about a second, that a busy machine could fail, or that need more than Go and the base system.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("not in the quick tier")
	}
}

// Thorough reports whether a random test or a search runs all its rounds, as in make sim. The quick
// tier has no time for that, and the race detector makes a round several times slower. make check
// sets TESTENV_SAMPLE, to run the slow tests with few rounds.
func Thorough() bool { return !testing.Short() && !Race && os.Getenv("TESTENV_SAMPLE") == "" }

// Sequential skips a test under the race detector. It is for long computations that share no memory between
// goroutines. The test must be in the quick tier or in make sim, or .ci/run fails.
func Sequential(t testing.TB) {
	t.Helper()
	if Race {
		t.Skip("the race detector has nothing to find here")
	}
}

// NeedRoot skips a test, with the given reason, unless root runs the full tier. So the quick tier
// passes also for the root of a container, which may not mount or create namespaces.
func NeedRoot(t testing.TB, why string) {
	t.Helper()
	Slow(t)
	if os.Geteuid() != 0 {
		t.Skip("not run as root:", why)
	}
}

// QuickOnly makes go test -short run only the given tests, unless -run selects others. It is for the
// TestMain of a package in which most tests are slow.
func QuickOnly(tests ...func(*testing.T)) {
	var names []string
	for _, test := range tests {
		name := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		names = append(names, name[strings.LastIndex(name, ".")+1:])
	}
	flag.Parse()
	if run := flag.Lookup("test.run").Value; testing.Short() && run.String() == "" {
		_ = run.Set("^(" + strings.Join(names, "|") + ")$") // a string flag takes any value
	}
}
