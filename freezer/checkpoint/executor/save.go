package executor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// prepareCheckpoint checks a checkpoint, and returns the function that carries it out.
func (x *Executor) prepareCheckpoint(ctx context.Context, order uint64, s CheckpointSpec, locks Locks) (run func(context.Context) (string, error), err error) {
	o, err := s.order()
	if err != nil {
		return nil, err
	}
	hold, err := findHold(ctx, s, locks)
	if err != nil {
		return nil, err
	}
	pid := s.PID
	if pid == 0 {
		pid = hold.PID
	}
	if pid, err = jobOf(pid, hold); err != nil {
		return nil, err
	}
	err = checkNotSelfSaving(pid)
	if err != nil {
		return nil, err
	}
	start, err := startOf(pid)
	if err != nil {
		return nil, fmt.Errorf("process %d has ended", pid)
	}
	holds, err := holdsOf(ctx, locks, append(tree(pid), lockershAbove(pid)...))
	if err == nil && s.Suspend {
		err = checkOnlyHold(holds, hold)
	}
	if err == nil && o.Signal == syscall.SIGKILL {
		err = checkNothingIsLost(pid)
	}
	if err != nil {
		return nil, err
	}
	o.Target, o.Inherited = checkpoint.Tree(pid), outputsOfLockersh(pid)
	if o.CRIU, err = checkpoint.Find(ctx); err != nil {
		return nil, err
	}
	// The file lists the job's locks. findSuspended reads this list, and refuses a restart unless the
	// table keeps a suspended hold for the file.
	success := successStatusOf(pid)
	for _, h := range holds {
		for _, name := range h.Locks {
			o.Locks = append(o.Locks, checkpoint.Lock{
				Name: name, Owner: h.Owner, Mode: h.Mode, Fence: h.Fence, PinnedBy: h.PinnedBy, WritesTo: h.WritesTo, SuccessStatus: success,
			})
		}
	}
	return func(ctx context.Context) (string, error) {
		if now, err := startOf(pid); err != nil || now != start { // the pid may have been reused since Prepare
			return "", fmt.Errorf("process %d has ended", pid)
		}
		return x.save(ctx, o, pid, &suspension{order: order, locks: locks, hold: hold, file: s.File})
	}, nil
}

// order checks the options and the file of s, and translates them. The result has no target yet.
func (s CheckpointSpec) order() (checkpoint.Order, error) {
	o := checkpoint.Order{File: s.File, Compress: s.Zstd, Suspended: s.Suspend}
	switch {
	case (s.PID != 0) == (s.Lock != ""):
		return o, errors.New("name either a process or a lock to checkpoint")
	case s.PID < 0:
		return o, fmt.Errorf("%d is not a process number", s.PID)
	}
	if err := checkFile(s.File); err != nil {
		return o, err
	}
	switch s.After {
	case "", "run":
		if s.Suspend && s.After != "" {
			return o, errors.New("a job whose lock is suspended cannot run on")
		}
	case "stop":
		o.Signal = syscall.SIGSTOP
	case "kill":
		o.Signal = syscall.SIGKILL
	default:
		return o, fmt.Errorf("choose run, stop or kill for the job after the checkpoint, not %q", s.After)
	}
	if s.Suspend {
		if s.After == "stop" {
			return o, errors.New("a job whose lock is suspended is killed, and cannot be stopped instead")
		}
		// The file must be new: an existing one may contain the job of another suspended lock.
		o.Signal, o.Exclusive = syscall.SIGKILL, true
	}
	if st, err := os.Stat(filepath.Dir(s.File)); err != nil || !st.IsDir() {
		return o, fmt.Errorf("there is no directory %s on this node", filepath.Dir(s.File))
	}
	if _, err := os.Lstat(s.File); err == nil && s.Suspend {
		return o, fmt.Errorf("%s already exists, and may contain a saved job whose lock is suspended: choose a new name", s.File)
	}
	return o, nil
}

// save makes a prepared checkpoint of the process tree below pid, and describes the result.
func (x *Executor) save(ctx context.Context, o checkpoint.Order, pid int, sus *suspension) (string, error) {
	forget, err := x.record(sus.order, filepath.Dir(o.File))
	if err != nil {
		return "", err
	}
	defer forget()
	release, err := lockFenceFile(ctx, pid)
	if err != nil {
		return "", err
	}
	defer release()
	if o.Signal == 0 {
		o.Copied = release // the job runs on, so it need not wait until the file is written
	}
	if o.Suspended {
		return x.saveAndSuspend(ctx, o, pid, sus)
	}
	if o.Signal == syscall.SIGKILL {
		o.Safe = func(*checkpoint.Manifest) error { // a process may have become detached since Prepare
			err := checkNothingIsLost(pid)
			if err != nil {
				return fmt.Errorf("the job runs on, and %s has only a part of it: %w", o.File, err)
			}
			return nil
		}
	}
	r, err := checkpoint.Checkpoint(ctx, o)
	if err != nil {
		return "", explainConnection(err, pid)
	}
	text := describe(r, o.Signal)
	if o.Signal != syscall.SIGKILL {
		text += describeOmitted(pid)
	}
	return text, nil
}

// saveAndSuspend writes the file, suspends the job's hold, and then ends the job.
func (x *Executor) saveAndSuspend(ctx context.Context, o checkpoint.Order, pid int, sus *suspension) (string, error) {
	o.Safe = func(m *checkpoint.Manifest) error {
		sus.manifest = m
		err := checkNothingIsLost(pid) // a process may have become detached since Prepare
		if err != nil {
			return sus.discardFile(err)
		}
		return x.suspend(ctx, sus)
	}
	r, err := checkpoint.Checkpoint(ctx, o)
	switch {
	case !sus.kept:
		return "", explainConnection(err, pid)
	case err != nil:
		// The lock is suspended, but CRIU has failed to kill the job. This can happen if
		// lockersh learns of the suspension and kills the job first.
		x.log("CRIU has not killed the job; killing it now", "order", sus.order, "file", o.File, "error", err)
	}
	ended := make(chan struct{})
	x.work.Go(func() {
		defer close(ended)
		x.endJob(x.ctx, sus)
	})
	text := fmt.Sprintf("; %s is suspended, with fence %d", strings.Join(sus.hold.Locks, " "), sus.hold.Fence)
	select {
	case <-ended:
		text = ", ended" + text
	case <-ctx.Done():
		return "", fmt.Errorf("the job is in %s%s; the job was killed, but it is unknown whether it has ended", o.File, text)
	}
	if r == nil {
		return countProcesses(len(sus.manifest.Processes)) + text + advice(sus.manifest), nil
	}
	return describeSize(r) + text + advice(sus.manifest), nil
}

// explainConnection adds advice to the error for a job that cannot be saved because of a
// connection. A common cause is the connection that a command inherits from lockersh. With
// --checkpointable, lockersh-checkpoint is the command's parent, and there is no such connection.
// The advice also names the options that lockersh refuses together with --checkpointable.
func explainConnection(err error, pid int) error {
	if !errors.Is(err, syscall.ENOTCONN) {
		return err
	}
	if p, e := parentOf(pid); e == nil && isLockersh(p) && !slices.Contains([]string{batch.Name, parentName}, procfs.Of(p).Argv0()) {
		return fmt.Errorf("process %d cannot be saved, because it has inherited a connection of lockersh: start the job with lockersh --checkpointable, and without --wait-all or --reentrant", pid)
	}
	return fmt.Errorf("%w; use cr_checkpoint on the job's host, which has options for this", err)
}

// describe returns a text about a finished checkpoint, for the user.
func describe(r *checkpoint.Report, sig syscall.Signal) string {
	text := describeSize(r)
	switch sig {
	case syscall.SIGKILL:
		text += ", ended"
	case syscall.SIGSTOP:
		text += ", stopped"
	default:
		text += fmt.Sprintf(", frozen for %v", r.Pause.Round(time.Millisecond))
	}
	return text + advice(r.Manifest)
}

func advice(m *checkpoint.Manifest) string {
	if text := m.Advice(); text != "" {
		return "; " + text
	}
	return ""
}

func describeSize(r *checkpoint.Report) string {
	return fmt.Sprintf("%s, %.1f MB", countProcesses(len(r.Manifest.Processes)), float64(r.Size)/1e6)
}

func countProcesses(n int) string {
	if n == 1 {
		return "1 process"
	}
	return strconv.Itoa(n) + " processes"
}

// findHold returns the hold that a checkpoint is about. If the order names a lock, that is the
// lock's hold. If the order names a process and has Suspend, it is a hold of the process, of a
// descendant, or of the lockersh that runs it. If the order names a process and lacks Suspend, findHold returns nil.
func findHold(ctx context.Context, s CheckpointSpec, locks Locks) (*Hold, error) {
	if s.Lock == "" && !s.Suspend {
		return nil, nil
	}
	if s.Lock == "" {
		holds, err := holdsOf(ctx, locks, append(tree(s.PID), lockershAbove(s.PID)...))
		if err == nil && len(holds) == 0 {
			err = fmt.Errorf("neither process %d nor a descendant holds a lock that could be suspended", s.PID)
		}
		if err != nil {
			return nil, err
		}
		return &holds[0], nil // a job with several holds is refused later, see checkOnlyHold
	}
	holds, err := locks.Holds(ctx, s.Lock)
	switch {
	case err != nil:
		return nil, err
	case len(holds) == 0:
		return nil, fmt.Errorf("the lock %s is not held", s.Lock)
	case len(holds) > 1:
		return nil, fmt.Errorf("%s has %d holders: name the process", s.Lock, len(holds))
	}
	switch h := holds[0]; {
	case h.Suspended:
		return nil, fmt.Errorf("the lock %s is already suspended, by %s: its job is in %s", s.Lock, h.By, h.Context)
	case h.Over:
		return nil, fmt.Errorf("%s is held by process %d, which ran before the last start of this host", s.Lock, h.PID)
	case h.PID == 0:
		return nil, fmt.Errorf("%s is held by %s, but the cluster does not know the process", s.Lock, h.Owner)
	case !h.Here:
		return nil, fmt.Errorf("%s is held by process %d of %s, which is another host", s.Lock, h.PID, h.Host)
	default:
		return &h, nil
	}
}

// holdsOf returns the holds of the given processes, which run on this host.
func holdsOf(ctx context.Context, locks Locks, pids []int) (list []Hold, err error) {
	holds, err := locks.Holds(ctx, "")
	for _, h := range holds {
		if !h.Over && !h.Suspended && slices.Contains(pids, h.PID) {
			list = append(list, h)
		}
	}
	return list, err
}
