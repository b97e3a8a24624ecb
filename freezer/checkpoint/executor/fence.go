package executor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// checkNotSelfSaving refuses each process of a job with lockersh --checkpoint. That job's waiters do not know our
// file, so they would run the job again.
func checkNotSelfSaving(pid int) error {
	for p, err := parentOf(pid); err == nil; p, err = parentOf(p) {
		job, _ := runnersJob(p)
		if job.Dir != "" {
			return errors.New("the job belongs to a lockersh --checkpoint, which saves it itself: to move it, send signal 41 to that lockersh, or use lockctl drain --move")
		}
	}
	return nil
}

// fenceFile returns the fence file that a process's environment names, or "" if it names none.
func fenceFile(pid int) (path string, err error) {
	env, err := procfs.Of(pid).Environ()
	if err != nil {
		return "", fmt.Errorf("read the environment of process %d: %w", pid, err)
	}
	for v := range env {
		if p, ok := strings.CutPrefix(v, fencefile.Variable+"="); ok && fencefile.Is(p) {
			path = p
		} else if ok && batch.InUserDir(p) {
			// Root would have to lock and write a file that the user controls.
			return "", errors.New("the job belongs to an ordinary user's lockersh --checkpoint, which saves it itself: to move it, send signal 41 to that lockersh")
		}
	}
	return path, nil
}

// lockFenceFile waits until the job has unlocked its fence file, and then locks the file until
// release is called. A job locks that file while it must not be saved (see package fencefile). If
// the job has no fence file, lockFenceFile does nothing.
func lockFenceFile(ctx context.Context, pid int) (release func(), err error) {
	path, err := fenceFile(pid)
	if err != nil || path == "" {
		return func() {}, err
	}
	// The path names the same file for us as for the job, because a checkpoint refuses a job in
	// another mount namespace.
	release, err = fencefile.Hold(ctx, path)
	if errors.Is(err, os.ErrNotExist) {
		return func() {}, nil
	}
	return release, err
}

// placeFences creates the fence files that the job had open, if they are missing.
func placeFences(m *checkpoint.Manifest) error {
	for _, f := range m.Files {
		if fencefile.Is(f.Path) {
			if err := fencefile.Place(f.Path); err != nil {
				return err
			}
		}
	}
	return nil
}

// placeFenceOf returns the file in which a restored job looks for the fence of its lock, or ""
// if there is none. It creates the file if it is missing, so that the fence can be written
// there. The path comes from the job's environment. It is ignored unless it names the fence
// file of one of the job's locks. newPIDs says that the job is in a new pid namespace.
func placeFenceOf(job *checkpoint.Job, newPIDs bool) (path string, err error) {
	pid := job.PID()
	if newPIDs {
		// pid is a stage (see checkpoint.Job.PID), whose only child is the job's eldest process.
		all := procfs.Of(pid).Children()
		if len(all) == 0 {
			return "", errors.New("cannot find the job's eldest process")
		}
		pid = all[0]
	}
	if path, err = fenceFile(pid); err != nil || !slices.ContainsFunc(job.Manifest.Locks, func(l checkpoint.Lock) bool { return fencefile.Path(l.Name) == path }) {
		return "", err
	}
	return path, fencefile.Place(path)
}
