package main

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

// syncName is argv[0] of the helper that calls [netfs.Sync]. The device follows.
const syncName = "lockerd-sync"

// syncInHelper implements cluster.Config.Sync. If a thread of lockerd waited for a file server, lockerd could not
// exit, and would keep its ports and its data directory from the next one.
func syncInHelper(ctx context.Context, device string) error {
	var said strings.Builder
	helper := exec.CommandContext(ctx, reexec.Program)
	helper.Args, helper.Env, helper.Dir, helper.Stderr = []string{syncName, device}, []string{}, "/", &said
	ended := make(chan error, 1)
	go func() { ended <- helper.Run() }() // it ends when the file server answers, or with lockerd
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case err := <-ended:
		if err != nil && said.Len() > 0 {
			line, _, _ := strings.Cut(said.String(), "\n")
			return errors.New(line)
		}
		return err
	}
}

// atSync must be called at the start of main. In the helper, it does not return.
func atSync() {
	if len(os.Args) != 2 || os.Args[0] != syncName {
		return
	}
	err := netfs.Sync(os.Args[1])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(exitInternal)
	}
	os.Exit(exitOK)
}
