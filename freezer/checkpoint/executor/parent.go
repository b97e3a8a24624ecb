package executor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/holding/batch"
)

// parentName is argv[0] of the parent: the helper process that restarts a job, and waits for its end.
const parentName = "lockerd-job"

// parentSocket is the descriptor of the parent's socket to the executor.
const parentSocket = batch.MovedNodeFD

// underLockersh is the argument of a parent that lockersh has started: see batch.MovedOption.
const underLockersh = "under-lockersh"

// restored is the parent's answer to each of the executor's two messages: first a [RestartSpec],
// and then a verdict. The answer to the verdict uses only Failed.
type restored struct {
	Failed  string
	PID     int    // the job's eldest process, or its stage if it has one: see checkpoint.Job.PID
	ID      string // Manifest.ID of the file that the job was restored from
	Holder  int    // the process that gets the lock: the shepherd if there is one, and otherwise PID
	Warning string // see checkpoint.Job.LogWarning
}

// verdict says whether a stopped job may run, and under which fence.
type verdict struct {
	Run   bool
	Fence uint64           // 0 without a lock
	Hold  *batch.MovedHold // for lockersh; nil without one
}

// ended is the parent's last message: the job has ended.
type ended struct {
	Status uint32
	Failed string // why the job's status file could not be written, or ""
}

// AtParent must be called at the beginning of main. Only functions of the same kind, such as
// [checkpoint.AtStage], may be called before it. In the parent of a restarted job it does not
// return.
func AtParent() {
	switch {
	case slices.Equal(os.Args, []string{parentName}):
		os.Exit(parentMain(false))
	case slices.Equal(os.Args, []string{parentName, underLockersh}):
		unix.CloseOnExec(batch.MovedCommandFD)
		_, _ = unix.Setsid() // for the job's terminal; as a child of the shepherd, this process leads no group
		os.Exit(parentMain(true))
	}
}

// parentMain is the main function of the parent of a restarted job.
func parentMain(shepherded bool) int {
	unix.CloseOnExec(parentSocket)
	if unix.SetNonblock(parentSocket, true) != nil {
		return 1
	}
	sock := os.NewFile(parentSocket, "executor")
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, batch.MovedTerm)
	in, out := json.NewDecoder(sock), json.NewEncoder(sock)
	var s RestartSpec
	if in.Decode(&s) != nil {
		return 1
	}
	ctx, cancel := context.WithCancel(context.Background())
	var v verdict
	decided := make(chan error, 1)
	go func() { // if the socket closes before the verdict comes, the job must not run
		err := in.Decode(&v)
		if err != nil {
			cancel()
		}
		decided <- err
	}()
	job, fencePath, err := restore(ctx, s)
	if err != nil {
		_ = out.Encode(restored{Failed: err.Error()})
		return 1
	}
	made := restored{PID: job.PID(), ID: job.Manifest.ID, Holder: job.PID(), Warning: job.LogWarning()}
	if shepherded {
		made.Holder = os.Getppid()
	}
	_ = out.Encode(made)
	if err := <-decided; err != nil || !v.Run {
		job.Kill()
		_, _ = job.Wait()
		return 1
	}
	if v.Fence != 0 && fencePath != "" {
		err = fencefile.Tell(fencePath, v.Fence)
	}
	if err == nil { // if the new fence could not be written, the job must not run with its old one
		err = job.Continue()
	}
	if err != nil {
		job.Kill()
		_ = out.Encode(restored{Failed: err.Error()})
		return 1
	}
	if shepherded {
		lockersh := os.NewFile(batch.MovedCommandFD, "lockersh")
		_ = json.NewEncoder(lockersh).Encode(v.Hold) // if lockersh has ended, the shepherd kills the job
		_ = lockersh.Close()
	}
	_ = out.Encode(restored{}) // if the executor has ended, Recover finds the job running
	go func() {                // passes signals on to the job until this process exits
		for sig := range signals {
			switch {
			case sig == batch.MovedTerm:
				_ = job.Signal(syscall.SIGTERM)
			case sig != syscall.SIGTERM || !shepherded:
				_ = job.Signal(sig.(syscall.Signal))
			}
		}
	}()
	status, err := job.Wait()
	if err != nil {
		return 1
	}
	e := ended{Status: uint32(status)}
	if err := writeStatus(s.File, status); err != nil {
		e.Failed = err.Error()
	}
	_ = out.Encode(e)
	return exitCode(status)
}

// restore restarts a job, and leaves it stopped. It also returns the path of the job's fence file,
// or "" (see placeFenceOf).
func restore(ctx context.Context, s RestartSpec) (job *checkpoint.Job, fencePath string, err error) {
	m, err := inspect(s.File)
	if err != nil {
		return nil, "", err
	}
	if err := placeFences(m); err != nil {
		return nil, "", err
	}
	if len(m.Terminals) > 0 {
		if err := makeTerminal(); err != nil {
			return nil, "", fmt.Errorf("make a terminal for the job: %w", err)
		}
	}
	job, err = checkpoint.Restart(ctx, checkpoint.Plan{
		File: s.File, Relocations: s.Relocations, NewPIDs: s.NewPIDs, Signal: syscall.SIGSTOP, Trusted: s.Trust, Suspended: true,
	})
	if err != nil {
		return nil, "", err
	}
	if err = job.Mark(checkpoint.OmitMaybe); err == nil {
		fencePath, err = placeFenceOf(job, s.NewPIDs)
	}
	if err != nil {
		job.Kill()
	}
	return job, fencePath, err
}

// makeTerminal creates a pseudo-terminal and makes it our controlling terminal, for a job that was
// checkpointed with a terminal. The job's output to this terminal is discarded.
func makeTerminal() error {
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	n := 0
	c, err := master.SyscallConn()
	if err != nil {
		return err
	}
	e := c.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err == nil {
			n, err = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
		}
	})
	if err = errors.Join(err, e); err != nil {
		return err
	}
	// We lead a session, so the first terminal that we open becomes its controlling terminal.
	tty, err := os.OpenFile("/dev/pts/"+strconv.Itoa(n), os.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, master)
		runtime.KeepAlive(tty) // or the garbage collector would close the terminal
	}()
	return nil
}
