package inplace

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/takeover"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// This file has both sides of --exec: lockersh, which takes the lock and calls execve, and the keeper, which releases the lock.

// KeeperName is the process name of the keeper. With --exec, the command replaces lockersh, so the
// keeper does the rest: it releases the lock after the command, or ends the command if the lock is lost.
const KeeperName = procfs.KeeperName

// keeperTasks is about how many tasks a keeper and its launcher have together. If a keeper has
// ended early and there is less room than this, the limit of tasks counts as the cause.
const keeperTasks = 12

// keeperStartTime is how long lockersh waits for its keeper's pid.
const keeperStartTime = 10 * time.Second

// Hold takes the lock for this process and executes the command in it, as IPC::Locker
// does. A second process, the keeper, releases the lock when the work has ended. If the lock
// is lost, the keeper ends the command.
func Hold(s *call.Call) (code int, err error) {
	// A mistyped command must fail at once, and not after the wait for the lock.
	if err := job.Find(s.Command.Argv); err != nil {
		return job.StartCode(err), err
	}
	signals := job.Notify()
	id := call.NewID()
	var pipe *job.WorkPipe
	if s.Command.WaitSession {
		pipe = job.NewWorkPipe()
	}
	// Start the keeper now. If it cannot start, lockersh fails before it waits for the lock.
	keeper, err := pipe.Detach(KeeperName)
	if errors.Is(err, syscall.EAGAIN) {
		return exitcode.NoTasks, exitcode.ErrNoTasks
	}
	if err != nil {
		return exitcode.Internal, err
	}
	s.Request.Notice = s.EndingTime()
	l, code, err := takeLock(s, signals)
	if err != nil {
		return code, err
	}
	s.ExpectNeighbours(l.Grant())
	var mount string
	f := s.LockFile(l, signals)
	if f == nil {
		mount, f = s.Refresher().Prepare(context.Background(), l, signals, nil)
	}
	if f != nil {
		s.Outcome.GiveBack(l, f.RunStatus())
		return f.Status, f.Err
	}
	// From here on, we return only if the command cannot run.
	code, err = executeUnder(l, s, signals, keeper, pipe, id, mount)
	if errors.As(err, new(exitcode.Signalled)) { // release first, because exitcode.Failed may not return after SIGINT
		s.Outcome.GiveBack(l, 0)
		return code, err
	}
	// Print the reason first, because the release may take some time.
	code = exitcode.Failed(code, err)
	s.Outcome.GiveBack(l, s.NoteUnstarted(l, err))
	s.ReportFailure(code, err)
	return code, nil
}

// executeUnder executes the command in this process, which holds the lock. It returns only if the
// command cannot be executed. The caller must then release the lock.
func executeUnder(l *locker.Locker, s *call.Call, signals chan os.Signal, keeper *os.File, pipe *job.WorkPipe, id, mount string) (code int, err error) {
	if err := call.WriteFence(s.Opt.FenceFD, s.JobFence(l.Fence())); err != nil {
		return exitcode.Internal, err
	}
	var anchor work.Anchor
	hold := keep.NewHold(context.Background(), l, &anchor)
	s.TellOutlook(l, mount, hold.LacksNode(), "--hold")
	keeperPID, err := readKeeperPID(keeper)
	lost := keep.LossBeforeStart(l)
	if lost != nil {
		return lost.Status, lost.Err
	}
	if err == nil {
		err = handOver(keeper, s, l, id, anchor.File, pipe != nil)
	}
	if err != nil && !threads.Room(keeperTasks) {
		return exitcode.NoTasks, exitcode.ErrNoTasks
	}
	if err != nil {
		return exitcode.Internal, err
	}
	defer dismissKeeper(keeperPID)
	job.Release(signals)
	select {
	case sig := <-signals: // the signal came after the grant
		return 0, exitcode.Signalled(sig.(syscall.Signal))
	default:
	}
	defer s.File.Lend()()
	pipe.Lend(func() { err = job.Replace(s.Command.Argv, s.Environment(l, id, os.Getpid()), anchor.File) })
	return job.StartCode(err), err
}

// dismissKeeper ends a keeper that has just taken the lock over. It would take our release for a loss:
// it would signal this process, and run the hook.
func dismissKeeper(pid int) {
	_ = job.Notify() // only we can release the lock from now on, so a signal must not end us
	_ = syscall.Kill(pid, syscall.SIGKILL)
}

// takeLock takes the lock for a process that already exists. A signal ends the wait.
func takeLock(s *call.Call, signals <-chan os.Signal) (l *locker.Locker, code int, err error) {
	if l, err = locker.New(s.Request); err != nil {
		return nil, exitcode.Usage, exitcode.Misuse{Err: err}
	}
	code, err = s.AwaitLock(l, call.WaitTerms{Signals: signals})
	return l, code, err
}

// readKeeperPID reads the pid that a keeper first writes to its socket. The keeper is not our child.
func readKeeperPID(keeper *os.File) (int, error) {
	var pid int32
	read := make(chan error, 1)
	go func() { read <- binary.Read(keeper, binary.NativeEndian, &pid) }() // ends with this program at the latest
	select {
	case err := <-read:
		if err != nil {
			return 0, errors.New("cannot hand the lock over to the keeper process: it has ended")
		}
		return int(pid), nil
	case <-time.After(keeperStartTime):
		return 0, fmt.Errorf("cannot hand the lock over to the keeper process: it has not answered within %v", keeperStartTime)
	}
}

// handOver gives the keeper the lock and its anchor (see keep.Anchor). From then on the lock ends
// when the keeper releases it, or when the keeper and the command have both ended. handOver returns
// only after the keeper has begun to watch this process, so the keeper cannot miss the command's
// end.
func handOver(keeper *os.File, s *call.Call, l *locker.Locker, id string, anchor *os.File, hasPipe bool) error {
	w := takeover.Describe(s, l, os.Getpid())
	w.ID, w.Named, w.HasPipe, w.Flock = id, s.IsNamed(), hasPipe, s.Command.Flock
	if err := job.Send(keeper, w.Encode(), anchor); err != nil {
		return fmt.Errorf("cannot hand the lock over to the keeper process: %w", err)
	}
	return nil
}

// KeeperMain is the main function of the keeper. When the job has ended, it releases the
// lock. When the lock is lost, it ends the command. The work that the command
// leaves behind keeps the lock until it ends. If the keeper itself is killed,
// the lock still ends with the last of these processes.
func KeeperMain(socket string) int {
	fd, err := strconv.Atoi(socket)
	if err != nil {
		return exitcode.Usage
	}
	unix.CloseOnExec(fd)
	_, err = unix.Write(fd, binary.NativeEndian.AppendUint32(nil, uint32(os.Getpid())))
	if err != nil {
		return exitcode.Internal // lockersh has ended
	}
	text, anchor, err := job.Receive(fd, takeover.MaxMessage)
	if anchor != nil {
		defer anchor.Close()
	}
	var w takeover.State
	if err != nil || w.Decode(text) != nil {
		return exitcode.Internal // there is no lock to keep
	}
	_ = job.Notify() // signals from the terminal must not end the keeper
	command, err := job.Watch(w.PID, w.ID)
	if err != nil {
		return exitcode.Internal // the process has ended, and the lock with it
	}
	exit := pidfd.WatchExit(w.PID)
	defer exit.Close()
	var pipe *job.WorkPipe
	if w.HasPipe {
		pipe = job.DetachedWorkPipe()
	}
	command.UseWorkPipe(pipe, func() bool {
		status, known := exit.Status(work.ExitPatience)
		return known && status == 0
	})
	if w.Flock != nil {
		command.UseFlock(*w.Flock)
	}
	job.Acknowledge(fd)
	l, err := w.Open().Adopt(context.Background())
	if err != nil {
		return exitcode.Internal
	}
	var hook sync.WaitGroup
	defer hook.Wait()
	runHook := func(cause string) {
		if w.OnLostRun != "" {
			hook.Go(func() {
				// The keeper has no output, so it cannot report a failure.
				_ = job.RunShell(transport.FromUTF8(w.OnLostRun), takeover.LostVariables(l, w.Common, cause, w.PID), os.Stderr)
			})
		}
	}
	died := func() bool { return work.HasDied(exit, holder.Statuses{}) } // --exec has no --success-status
	front := keep.Frontend{Tell: func(holder.Tell) {}, RunHook: runHook, Flush: w.JobFiles(nil).FlushAfterExit(l, exit), Died: died}
	if w.Named {
		front.Status = func() (int, bool) { return exit.Status(work.ExitPatience) }
	}
	front.WatchWork, front.Deliver = work.NoteCutShort(l, w.PID, exit, w.Terms), w.StartCourier
	return keep.RunKeeper(context.Background(), w.Terms, l, command, front).Status
}
