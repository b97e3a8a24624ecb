// Lockersh-checkpoint runs a command for lockersh, and makes checkpoints of it. Only lockersh
// starts it. lockctl allow-checkpoints also uses a copy of it to start CRIU: see package criugrant.
package main

import (
	"fmt"
	"os"
	"runtime"

	"github.com/lockerd/lockerd/cmd/internal/runner"
	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/criugrant"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

const usage = `lockersh-checkpoint is a part of lockersh. Install it in the same directory as lockersh. Only
lockersh --checkpoint and lockersh --checkpointable start it: see lockersh --help.
`

var program = getopt.Program{Name: "lockersh-checkpoint"}

func init() {
	if os.Args[0] == batch.Name {
		threads.Limit(min(runner.Processors, runtime.NumCPU()))
	}
}

func main() {
	criugrant.AtLauncher()
	checkpoint.AtStage()
	if os.Args[0] == batch.Name {
		os.Exit(runner.Run(os.Args[1:]))
	}
	switch {
	case len(os.Args) == 2 && os.Args[1] == "--version":
		os.Exit(program.Print("Version: " + product.Version + "\n"))
	case len(os.Args) == 2 && os.Args[1] == "--help":
		os.Exit(program.Print(usage))
	default:
		fmt.Fprint(os.Stderr, usage)
		os.Exit(batch.ExitUsage)
	}
}
