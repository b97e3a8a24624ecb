package shtest

import (
	"fmt"
	"os"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Main runs the tests of a package with lockersh in PATH. If the tests have the race detector, so has that program.
func Main(m *testing.M) {
	os.Exit(testenv.WithPrograms([]string{}, func(dir string) int {
		var flags []string
		if testenv.Race {
			flags = []string{"-race"}
		}
		err := testenv.BuildWith(flags, dir, "lockersh")
		if err == nil {
			err = os.Setenv("PATH", dir+string(os.PathListSeparator)+os.Getenv("PATH"))
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return testenv.Isolated(m).Run()
	}))
}
