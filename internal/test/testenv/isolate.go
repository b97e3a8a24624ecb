// Package testenv is the common ground of this module's tests. It hides the host's settings from
// them, builds the programs for them, and divides them into a quick and a full tier.
package testenv

import (
	"flag"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// NoConfig is the entry of an environment that makes clients ignore the host's configuration
// files. A test that makes an environment from nothing must add it.
const NoConfig = "LOCKERD_CLIENT_CONFIG=off"

var (
	// settings matches the variables that change what the programs or the shell do. LOCKER_* and LOCKERSH_* are
	// set if the tests themselves run under lockersh. The last two come from systemd.
	settings = regexp.MustCompile(`^((IPCLOCKER|LOCKERD|LOCKER|LOCKERSH|FREEZEFS)_.*|CDPATH|KUBERNETES_SERVICE_HOST|NOTIFY_SOCKET|RUNTIME_DIRECTORY)$`)
	// forTests matches those of them that a developer sets for the tests.
	forTests = regexp.MustCompile(`^LOCKERD_(CRIU|(REQUIRE|SIM|TEST)_.*)$`)
)

// A Runner runs the tests of a package, as [testing.M] does.
type Runner interface{ Run() int }

// Isolated returns a Runner that first removes the host's settings from the environment. The tests also get
// a temporary directory that suits sockets, programs and checkpoints. Use it in
// the TestMain of each package whose tests make one of these, or create a client. Nothing changes
// before Run, so a test binary that plays a program keeps the variables that the test gave it.
//
// The quick tier keeps the host's umask, so that the product meets it. The full tier gets the umask 022,
// because its tests share files between users.
func Isolated(m Runner) Runner { return isolated{m} }

type isolated struct{ tests Runner }

func (i isolated) Run() int {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); settings.MatchString(name) && !forTests.MatchString(name) {
			_ = os.Unsetenv(name) // cannot fail on Unix
		}
	}
	name, value, _ := strings.Cut(NoConfig, "=")
	setenv(name, value)
	setenv("LOCKERSH_LOCAL_HOME", os.DevNull) // --local fails, unless a test names a directory of its own
	flag.Parse()
	if !testing.Short() {
		syscall.Umask(0o022)
	}
	chooseTempDir()
	return i.tests.Run()
}

func setenv(name, value string) {
	_ = os.Setenv(name, value) // fails only for an invalid name
}
