package command

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
)

// This file runs the command of --reentrant if an outer job already holds the lock.

// Borrow runs the command under the share g of an outer hold.
func Borrow(s *call.Call, g locker.Grant) (code int, err error) {
	err = call.WriteFence(s.Opt.FenceFD, s.CommonFence)
	if err != nil {
		return exitcode.Internal, err
	}
	if s.Files.Log != nil {
		return runLogged(s, s.GrantVariables(g))
	}
	err = job.Replace(s.Command.Argv, s.GrantVariables(g), nil)
	return job.StartCode(err), err
}

// runLogged runs a command that has no hold of its own. With a copier, the command cannot replace
// lockersh, because the file must be complete when lockersh ends.
func runLogged(s *call.Call, changes []string) (code int, err error) {
	if s.Files.Log.Copier == "" {
		file := int(s.Command.Output.Fd())
		err = errors.Join(unix.Dup2(file, syscall.Stdout), unix.Dup2(file, syscall.Stderr))
		if err != nil {
			return exitcode.Internal, err
		}
		err = job.Replace(s.Command.Argv, changes, nil)
		return job.StartCode(err), err
	}
	err = s.Files.Log.StartCopier()
	if errors.Is(err, syscall.EAGAIN) {
		return exitcode.NoTasks, exitcode.ErrNoTasks
	}
	if err != nil {
		return exitcode.CannotCreate, err
	}
	j, err := job.Prepare(job.Options{Argv: s.Command.Argv, Signals: job.Notify(), Output: s.Command.Output})
	if err == nil {
		err = j.Open(changes, nil)
	}
	if err != nil {
		fmt.Fprintln(s.Command.Output, "lockersh:", err)
		return job.StartCode(err), err
	}
	exit := j.Wait()
	if exit.Interrupted {
		s.Files.Log.Flush()
		job.Interrupt()
	}
	if exit.Code == 0 && s.Files.Log.LacksOutput() {
		return holder.StatusOutputLost, nil
	}
	return exit.Code, nil
}
