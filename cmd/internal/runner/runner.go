// Package runner runs a command for lockersh, and makes checkpoints of the command. The runner is a
// process between lockersh and the command. To lockersh and its shepherd, the runner is the
// command. The runner starts or restores the real command as its child, makes the checkpoints, and ends in
// the same way as the command. The file of a checkpoint is called a context.
//
// No context may be restored or written after the lease has ended. That is why the runner is a
// separate process: the shepherd (see package job) kills all its descendants, including the
// runner, even if lockersh itself no longer runs. On a host that was asleep, the shepherd may act too
// late. If the runner still writes a context, the file has an old fence in its name, and counts as
// older than the next holder's contexts; see [series].
//
// The command gets a session of its own, without a terminal, for two reasons. CRIU refuses a
// process whose session leader is outside its pid namespace, and it cannot restore a terminal on
// another host.
//
// A command that is cut short (see job.Rest) keeps its checkpoints. If it is killed, or exits with
// 128+n, the runner kills its remaining processes too. They would otherwise change files that the
// last checkpoint relies on.
package runner

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/threads"
	"github.com/lockerd/lockerd/job"
)

// runner is a runner process. [Run] starts the command, watches it until it has ended, and ends
// in the same way. While the command runs, the runner is a state machine: see [state].
type runner struct {
	batch.Job
	argv    []string
	criu    *checkpoint.CRIU
	series  *series // nil without Dir
	signals chan os.Signal

	root   int                // the command's process
	exited chan struct{}      // closed when that process has ended
	status syscall.WaitStatus // how it has ended

	// The state machine. A field's comment begins with the states in which the field is valid.
	state      state
	why        syscall.Signal     // asking, saving: the kind of checkpoint: batch.Save, SaveAndEnd or Drain
	askTimeout <-chan time.Time   // asking: fires if the command has not requested its checkpoint in time
	askedPID   int                // asking: the process of the command that was told to request a checkpoint
	cancel     context.CancelFunc // saving: gives the checkpoint up
	attempts   chan attempt       // saving: the result of the checkpoint

	requests       chan *commandRequest // the command's own requests
	waitingRequest *commandRequest      // a request that waits for the end of the current checkpoint
	nextSignal     syscall.Signal       // a checkpoint signal that arrived while saving; 0 if none
	nextTime       <-chan time.Time     // fires when the next regular checkpoint is due
	overdue        bool                 // nextTime fired while a checkpoint was being saved

	toldToEnd bool      // the command got a signal that should end it
	lastSaved time.Time // the time of the last good checkpoint, or zero
	advice    string    // the last Manifest.Advice that was printed, to avoid repeating it
	warnings  warnings
}

func (r *runner) say(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Fprintln(os.Stderr, "lockersh: "+r.Lock+": "+strings.ReplaceAll(text, "\n", "; "))
}

// Run is the main function of a runner. See [batch.Name] for the arguments.
func Run(args []string) int {
	// The kernel kills the command when the thread that started or restored it ends. So stay on one
	// thread, which lasts as long as the runner.
	runtime.LockOSThread()
	if len(args) == 0 {
		return batch.ExitUsage
	}
	r := &runner{
		argv: args[1:], exited: make(chan struct{}), attempts: make(chan attempt, 1), requests: make(chan *commandRequest),
	}
	if err := json.Unmarshal([]byte(args[0]), &r.Job); err != nil {
		fmt.Fprintln(os.Stderr, "lockersh: "+batch.Program+" and lockersh have different versions:", err)
		return batch.ExitUsage
	}
	if len(r.argv) == 0 {
		return check(r.Job)
	}
	code, err := r.run()
	if err != nil {
		r.say("%v", err)
	}
	return code
}

// The command dies with the runner, so the runner must need no new thread at the limit of processes.
const (
	// Processors is how many processors the runner may use, to compress and hash checkpoints.
	Processors   = 4
	spareThreads = Processors + 4
)

func (r *runner) run() (code int, err error) {
	if r.Apart {
		if err := checkpoint.EnterNamespace(); err != nil {
			return batch.ExitOS, err
		}
	}
	r.warnings = findWarnings()
	// The runner catches every signal that lockersh passes on. job.NotifyBut installs the handlers
	// for real-time signals in the background. That is too late for the three checkpoint signals,
	// so the loop below installs their handlers at once.
	r.signals = job.NotifyBut(batch.Save, batch.SaveAndEnd, batch.Drain)
	for _, s := range []os.Signal{batch.Save, batch.SaveAndEnd, batch.Drain} {
		if !signal.Ignored(s) {
			signal.Notify(r.signals, s)
		}
	}
	// Processes that the command leaves behind become our children.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return batch.ExitInternal, err
	}
	if r.criu, err = checkpoint.Find(context.Background()); err != nil {
		return batch.ExitUnavailable, err
	}
	dir, err := batch.OpenRunDir()
	if err != nil {
		return batch.ExitOS, err
	}
	defer dir.Close()
	l, err := r.listen() // before there is a command that could connect to it
	if err != nil {
		return batch.ExitOS, err
	}
	if code, err := r.begin(); r.root == 0 {
		_ = l.Close()
		if errors.Is(err, checkpoint.ErrInUse) && os.Geteuid() != 0 { // only root can create a pid namespace
			return batch.ExitNotHere, err
		}
		if errors.Is(err, checkpoint.ErrInUse) && !r.Apart {
			r.say("%v; the command continues in a new pid namespace instead", err)
			return r.runInNewNamespace()
		}
		return code, err
	}
	threads.Reserve(spareThreads) // not sooner: a thread could take a pid that the restart needs
	stop := r.serve(l)
	go func() {
		_ = job.Reap(func(pid int, status syscall.WaitStatus) bool {
			if pid == r.root {
				r.status = status
				close(r.exited)
			}
			return true
		})
	}()
	r.watch()
	stop()
	return r.end(), nil
}

// begin starts or restores the command. If it does neither and returns no error, the job has
// already ended on another host, and code is its exit status.
func (r *runner) begin() (code int, err error) {
	if r.Dir == "" {
		return r.start()
	}
	fence, err := strconv.ParseUint(os.Getenv("LOCKER_FENCE"), 10, 64)
	if err != nil {
		return batch.ExitInternal, fmt.Errorf("the lock has no fence: %w", err)
	}
	// If Apart is set, this runner was started by runInNewNamespace, and the first runner has
	// already called takeOver.
	r.series = &series{dir: r.Dir, name: r.Name, fence: fence, takenOver: r.Apart}
	done, err := r.series.lastEnding()
	if err != nil {
		return batch.ExitInternal, err
	}
	if done.Fence > r.Ended {
		r.say("the command has already ended on %s, with status %d, while this host waited", done.Host, done.Status)
		return done.Status, nil
	}
	contexts, err := r.series.takeOver(done)
	if err != nil {
		return batch.ExitInternal, err
	}
	if err := fencefile.Replace(batch.FencePath(r.Lock), fence); err != nil {
		return batch.ExitOS, err
	}
	defer func() {
		if err != nil {
			r.removeFenceFile()
		}
	}()
	if code, err := r.restore(contexts); err != nil || r.root != 0 {
		return code, err
	}
	if len(contexts) > 0 {
		r.say("no usable checkpoint is left; the command starts from the beginning")
	}
	return r.start()
}

func (r *runner) removeFenceFile() { _ = os.Remove(batch.FencePath(r.Lock)) }

// restore restores the newest context that can be restored. It renames damaged contexts, so
// that they are not used again. If all are damaged, or there are none, it restores nothing and
// returns no error.
func (r *runner) restore(contexts []contextID) (code int, err error) {
	var first error // why the newest undamaged context cannot be restored
	for _, id := range contexts {
		restored, err := checkpoint.Restart(context.Background(), checkpoint.Plan{
			File: r.series.path(id, contextSuffix), Trusted: r.Trust, KeepGroups: true, KeepSessions: true, CRIU: r.criu,
		})
		switch e := (*checkpoint.Error)(nil); {
		case err == nil:
			if first != nil {
				r.say("the newest checkpoint cannot be restored: %v", first)
			}
			m := restored.Manifest
			r.root, r.lastSaved = m.Root, m.Created
			r.say("the command continues from its checkpoint of %s on %s", m.Created.Format(time.RFC3339), m.Host)
			if text := restored.Advice(); text != "" {
				r.say("%s", text)
			}
			return 0, nil
		case errors.Is(err, checkpoint.ErrDamaged):
			r.say("%v; the damaged checkpoint is kept as %s", err, r.series.setAside(id))
		case errors.As(err, &e) && e.Class == checkpoint.Temp:
			return batch.ExitTempFail, fmt.Errorf("the checkpoint cannot be restored now, and is kept: %w", err)
		default:
			// Try the older checkpoint (takeOver keeps at most two). It may still work, for example if
			// this one failed because a file that the job was reading has changed.
			first = cmp.Or(first, err)
		}
	}
	if errors.Is(first, checkpoint.ErrUntrusted) {
		first = fmt.Errorf("%w, or use --checkpoint-trust", first)
	}
	if first != nil {
		return batch.ExitOS, fmt.Errorf("the checkpoint cannot be restored on this host, and is kept: %w", first)
	}
	return 0, nil
}

func (r *runner) start() (code int, err error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return batch.ExitInternal, err
	}
	defer null.Close()
	_ = os.Unsetenv(batch.WarningsVariable)
	if r.root, err = job.Spawn(r.argv, [3]*os.File{null, os.Stdout, os.Stderr}); err != nil {
		return job.StartCode(err), err
	}
	return 0, nil
}

// end cleans up, and ends in the same way as the command.
func (r *runner) end() int {
	killed := r.state == saved || job.BySignal(r.status)
	if r.series != nil {
		r.removeFenceFile()
		if !killed && !r.toldToEnd { // the command has finished its work
			if err := r.series.finish(r.status.ExitStatus()); err != nil {
				r.say("%v", err)
			}
			checkpoint.Sweep(r.Dir) // the next checkpoint would also do this, but it may not come for a long time
		} else if !r.lastSaved.IsZero() {
			r.say("the last checkpoint is kept in %s; the next run of the command continues from it", r.Dir)
		}
	}
	if killed {
		if left := job.KillBelow(); left > 0 {
			r.say("%d processes of the command cannot be killed", left)
		}
	}
	switch {
	case r.state == saved:
		return 128 + int(batch.SaveAndEnd)
	case r.series != nil && os.Geteuid() != 0 && (r.status.ExitStatus() == batch.ExitNotHere || 128+int(r.status.Signal()) == batch.ExitNotHere):
		return 128 + int(syscall.SIGKILL) // lockersh would otherwise restore the command again and again
	case r.status.Signaled():
		job.EndBy(r.status.Signal())
	}
	return r.status.ExitStatus()
}
