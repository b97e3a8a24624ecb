// Command lockerd-copy copies lockersh, dflock and pidwatch from the container image into a directory. A pod
// runs it as an init container, because the image has no cp.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const usage = "usage: lockerd-copy DIRECTORY, which copies lockersh, dflock and pidwatch there"

// The exit statuses are those of sysexits(3).
const (
	exitUsage = 64
	exitWrite = 74
)

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, stdout, stderr io.Writer) int {
	switch {
	case len(args) == 1 && (args[0] == "--help" || args[0] == "-h"):
		fmt.Fprintln(stdout, usage)
		return 0
	case len(args) != 1 || args[0] == "" || strings.HasPrefix(args[0], "-"):
		fmt.Fprintln(stderr, usage)
		return exitUsage
	}
	self, err := os.Executable()
	if err == nil {
		err = copyClients(filepath.Dir(self), args[0])
	}
	if err != nil {
		fmt.Fprintf(stderr, "lockerd-copy: %v\n", err)
		return exitWrite
	}
	return 0
}

// copyClients replaces earlier copies, even if they run: an init container can run again.
func copyClients(from, to string) error {
	for _, name := range []string{"lockersh", "dflock", "pidwatch"} {
		program, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return fmt.Errorf("%w; run this program in the image of lockerd", err)
		}
		err = atomicfile.Write(filepath.Join(to, name), program, 0o755)
		if cause, ok := errors.AsType[*os.PathError](err); ok {
			err = cause.Err // its path is that of a temporary file
		}
		if err != nil {
			return fmt.Errorf("cannot write %s to %q: %w; mount a writable volume there, such as an emptyDir", name, to, err)
		}
	}
	return nil
}
