package testenv

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The go command needs the module and its caches, also after a test has changed its directory or HOME.
var (
	startDir, _ = os.Getwd()
	startEnv    = append(os.Environ(), "CGO_ENABLED=0")
)

// Build puts programs into dir. A name is a folder of cmd, such as "lockerd", or a package relative
// to the test's own, such as "./testdata/beat". They are compiled as by make build, so they have
// no race detector, and need no second compilation.
func Build(dir string, names ...string) error { return BuildWith(nil, dir, names...) }

// BuildWith is [Build] with further flags for the go command.
func BuildWith(flags []string, dir string, names ...string) error {
	for _, name := range names {
		pkg := name
		if !strings.HasPrefix(name, ".") {
			pkg = "github.com/lockerd/lockerd/cmd/" + name
		}
		// Unlike go build, go run keeps the linked program in Go's cache, so all packages and later
		// runs share it. With -exec, it runs "cp PROGRAM TARGET" instead of the program.
		cmd := exec.Command("go", "run", "-trimpath", "-exec", "cp")
		cmd.Args = append(append(cmd.Args, flags...), pkg, filepath.Join(dir, path.Base(name)))
		cmd.Dir, cmd.Env = startDir, startEnv
		if slices.Contains(flags, "-race") {
			cmd.Env = append(slices.Clone(startEnv), "CGO_ENABLED=1")
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", name, err, out)
		}
	}
	return nil
}

// Programs returns a temporary directory with the named programs; see [Build].
func Programs(t testing.TB, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	if err := Build(dir, names...); err != nil {
		t.Fatal(err)
	}
	return dir
}

// Program returns the path of one program; see [Build].
func Program(t testing.TB, name string) string {
	t.Helper()
	return filepath.Join(Programs(t, name), path.Base(name))
}

// WithPrograms is [Programs] for TestMain. It calls run with the directory, and returns an exit status.
func WithPrograms(names []string, run func(dir string) int) int {
	chooseTempDir()
	dir, err := os.MkdirTemp("", "programs-")
	if err == nil {
		defer os.RemoveAll(dir)
		err = Build(dir, names...)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return run(dir)
}
