package runner

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/netfs"
)

// check tests whether checkpoints can be saved and restored here. It runs before lockersh waits for
// the lock. On success it prints the Job, with Ended set to the fence of the job's last finished
// run. lockersh passes this Job back once it has the lock. If runner.begin then finds a finished run with
// a higher fence, another host has finished the job while this one waited.
func check(b batch.Job) int {
	code, err := preflight(&b)
	if err == nil {
		if err = json.NewEncoder(os.Stdout).Encode(b); err != nil {
			code = batch.ExitInternal
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	return code
}

func preflight(b *batch.Job) (code int, err error) {
	ctx := context.Background()
	criu, err := checkpoint.Find(ctx)
	if err == nil {
		err = criu.Preflight(ctx)
	}
	if err != nil {
		return batch.ExitUnavailable, err
	}
	if b.Dir == "" {
		return 0, nil
	}
	if err := tryDir(*b); err != nil {
		return batch.ExitUsage, fmt.Errorf("--checkpoint: %w", err)
	}
	done, err := (&series{dir: b.Dir, name: b.Name}).lastEnding()
	if err != nil {
		return batch.ExitInternal, err
	}
	b.Ended = done.Fence
	return 0, nil
}

// tryDir checks whether checkpoints can be written to the job's directory, and whether a
// restore would trust them.
func tryDir(b batch.Job) error {
	_ = netfs.Refresh(b.Dir) // another host may just have made it; the next calls report any error
	if _, err := os.Stat(b.Dir); errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("there is no directory %s: create it on a file system that all hosts share", b.Dir)
	}
	probe, err := os.CreateTemp(b.Dir, ".lockersh-*")
	if err != nil {
		return err
	}
	_ = probe.Close()
	defer os.Remove(probe.Name())
	if b.Trust {
		return nil
	}
	if err = checkpoint.Trust(b.Dir); err == nil {
		err = checkpoint.Trust(probe.Name()) // on NFS, files that root makes may get another owner (exports(5))
	}
	if errors.Is(err, checkpoint.ErrUntrusted) {
		err = fmt.Errorf("%w, or use --checkpoint-trust", err)
	}
	return err
}
