package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A descriptorLock is a lock that dflock has taken for a descriptor of ours. The zero value stands for none.
type descriptorLock struct {
	file   *os.File
	keeper int           // has become our child, so that we learn its processor time
	used   time.Duration // by dflock itself
}

// lockDescriptor does nothing for a wrapper that runs the command itself.
func (w *wrapper) lockDescriptor(ctx context.Context) (lock descriptorLock, err error) {
	if w.file == "" {
		return lock, nil
	}
	err = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	if err != nil {
		return lock, err
	}
	defer unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
	file, err := os.Create(w.file)
	if err != nil {
		return lock, err
	}
	cmd := exec.CommandContext(ctx, w.argv[0], w.argv[1:]...)
	cmd.Env, cmd.ExtraFiles = w.env, []*os.File{file}
	out, err := cmd.CombinedOutput()
	entries, _ := filelock.Of(procfs.Self, int(file.Fd()))
	if err != nil || len(entries) != 1 {
		return lock, errors.Join(fmt.Errorf("%s has not locked the descriptor: %s", w.argv[0], out), err, file.Close())
	}
	return descriptorLock{file, entries[0].Taker, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()}, nil
}

// close waits for the release, and returns the processor time of dflock and its keeper.
func (l descriptorLock) close() (used time.Duration, err error) {
	if l.file == nil {
		return 0, nil
	}
	keeper, err := os.FindProcess(l.keeper)
	err = errors.Join(err, l.file.Close())
	if err != nil {
		return 0, err
	}
	state, err := keeper.Wait()
	if err != nil {
		return 0, err
	}
	return l.used + state.UserTime() + state.SystemTime(), nil
}
