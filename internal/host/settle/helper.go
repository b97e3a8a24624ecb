package settle

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

const (
	// helperName is argv[0] of the helper. A key of helperCalls and a device follow.
	helperName = "lockerd-sync"
	// These are the helper's exit statuses after an error.
	exitFailed   = 70
	exitNoAnswer = 75
)

var helperCalls = map[string]func(device string) error{"sync": netfs.Sync, "ask": netfs.Ask}

// Helper makes each call in a process of its own. If one of a program's own threads hung in a sync, the program could
// not exit, and would keep its ports and files. The program must call [AtHelper].
var Helper = Calls{
	Sync: func(ctx context.Context, device string) error { return runHelper(ctx, "sync", device) },
	Ask:  func(ctx context.Context, device string) error { return runHelper(ctx, "ask", device) },
}

func runHelper(ctx context.Context, call, device string) error {
	var said strings.Builder
	helper := exec.CommandContext(ctx, reexec.Program)
	helper.Args, helper.Env, helper.Dir, helper.Stderr = []string{helperName, call, device}, []string{}, "/", &said
	ended := make(chan error, 1)
	go func() { ended <- helper.Run() }() // it ends when the file server answers, or with this process
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case err := <-ended:
		switch {
		case helper.ProcessState.ExitCode() == exitNoAnswer:
			return netfs.ErrNoAnswer
		case err != nil && said.Len() > 0:
			line, _, _ := strings.Cut(said.String(), "\n")
			return errors.New(line)
		}
		return err
	}
}

// AtHelper must be called at the start of main. In the helper, it does not return.
func AtHelper() {
	if len(os.Args) != 3 || os.Args[0] != helperName || helperCalls[os.Args[1]] == nil {
		return
	}
	err := helperCalls[os.Args[1]](os.Args[2])
	switch {
	case err == nil:
		os.Exit(0)
	case errors.Is(err, netfs.ErrNoAnswer):
		os.Exit(exitNoAnswer)
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(exitFailed)
}
