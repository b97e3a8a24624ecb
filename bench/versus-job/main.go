// Command versus-job is the command that runs under the lock in the tests of package holders. Its
// start counts in their figures, so it is apart from versus, which starts slowly because of the
// libraries of other products.
package main

import (
	"fmt"
	"os"

	"github.com/lockerd/lockerd/bench/internal/holders"
)

func main() {
	err := holders.RunCommand(os.Args[1:])
	if err != nil {
		fmt.Fprintln(os.Stderr, "versus-job:", err)
		os.Exit(1)
	}
}
