package job

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// steps appends to the file $STEPS until the file $STEPS.end exists. It forks all the time.
const steps = `until test -e "$STEPS.end"; do /bin/echo >>"$STEPS"; done`

// pausable is a job with Options.Pause.
type pausable struct {
	*Job
	file   string
	paused atomic.Bool // what Options.Pause has heard last
}

// startPausable runs a script, and waits for its first step. In the script, $0 is this program.
func startPausable(t *testing.T, script string) *pausable {
	t.Helper()
	p := &pausable{file: t.TempDir() + "/steps"}
	var err error
	p.Job, err = Prepare(Options{
		Argv: []string{"sh", "-c", script, os.Args[0]}, Shepherd: true, Rest: AwaitRest, Grace: time.Hour,
		Pause: p.paused.Store,
	})
	if err == nil {
		p.Extend(bootTime(t) + time.Hour)
		err = p.Open([]string{"STEPS=" + p.file}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { KillBelow(); p.Wait(); p.Close() })
	testwait.Until(t, "the first step", func() bool { return p.count() > 0 })
	return p
}

func (p *pausable) count() int {
	text, _ := os.ReadFile(p.file)
	return len(text)
}

// move sets the deadline, also backward.
func (p *pausable) move(t *testing.T, by time.Duration) {
	p.deadline.mu.Lock()
	defer p.deadline.mu.Unlock()
	p.deadline.set((bootTime(t) + by) &^ pinBit)
}

// pause lets the deadline pass, and returns the number of steps when no process runs any more.
func (p *pausable) pause(t *testing.T) int {
	t.Helper()
	p.move(t, 0)
	testwait.Until(t, "the pause", p.paused.Load, p.progress)
	time.Sleep(2 * jobtree.CheckInterval) // a write may still be in the kernel
	return p.count()
}

// goOn ends a pause, and waits for its report. Otherwise the next pause could find the report of this one.
func (p *pausable) goOn(t *testing.T) {
	t.Helper()
	p.move(t, time.Hour)
	testwait.Until(t, "the end of the pause", func() bool { return !p.paused.Load() }, p.progress)
}

func (p *pausable) progress() string { return fmt.Sprintf("%+v", *p.latest.Load()) }

// standsStill reports whether no process of the job can run. A parent in vfork(2) sleeps while its child is stopped.
func standsStill() bool {
	return !slices.ContainsFunc(descendants(), func(d process) bool {
		stat, err := procfs.Read(d.pid)
		inVfork := stat.State == 'D' && slices.ContainsFunc(descendants(), func(child process) bool {
			childStat, err := procfs.Read(child.pid)
			return child.parent == d.pid && err == nil && childStat.State == 'T'
		})
		isHelper := isShepherd(d.pid) || d.parent == os.Getpid() // our other child is the sentinel
		return !isHelper && (err != nil || stat.State != 'T' && !stat.Ended() && !inVfork)
	})
}

func TestPausedJobTakesNoStepAndGoesOnLater(t *testing.T) {
	for name, script := range map[string]string{
		"shell":     steps,
		"sessions":  `setsid -w sh -c '` + steps + `' & ` + steps + `; wait`,
		"threads":   `WRAP_GATE=1 "$0" wrap 0s sh -c '` + steps + `'`,
		"inner job": `"$0" wrap 0s sh -c '` + steps + `'`,
	} {
		t.Run(name, func(t *testing.T) {
			p := startPausable(t, script)
			before := p.pause(t)
			signalDescendants(syscall.SIGCONT) // as after a dropped login
			if kernel.CheckTrace() != nil {
				// The pause is a SIGSTOP, so the job runs until the shepherd's next look.
				testwait.Until(t, "the job to stop again", standsStill)
				before = p.count()
			}
			time.Sleep(jobtree.CheckInterval)
			if got := p.count(); got != before {
				t.Errorf("the paused job took %d steps", got-before)
			}
			p.goOn(t)
			testwait.Until(t, "the next step", func() bool { return p.count() > before })
			if err := os.WriteFile(p.file+".end", nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if exit := p.Wait(); exit != (Exit{}) {
				t.Errorf("got %+v, want a normal end", exit)
			}
		})
	}
}

func TestPausedJobNeverRunsAgainIfItIsLostOrItsShepherdDies(t *testing.T) {
	const script = `trap "echo cleanup >>$STEPS" TERM; ` + steps
	for name, end := range map[string]func(*Job){
		"lost":            (*Job).Lost,
		"shepherd killed": func(j *Job) { _ = syscall.Kill(j.PID(), syscall.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			p := startPausable(t, `"$0" wrap 0s sh -c '`+script+`' & (`+script+`) & wait`)
			before := p.pause(t)
			end(p.Job)
			if exit := p.Wait(); exit.Code != 137 || p.count() != before {
				t.Errorf("got %+v and %d more steps, want a kill and none", exit, p.count()-before)
			}
		})
	}
}

// Containers and pending writes keep a lock after the last process, so its holder must still hear of these kills.
func TestKillsOfShepherdAndDecoyAreReportedAfterDone(t *testing.T) {
	p := startPausable(t, `echo >>"$STEPS"`)
	p.Wait()
	kill := func(pid int, reported <-chan struct{}) {
		_ = syscall.Kill(pid, syscall.SIGKILL)
		testwait.Until(t, "the report of the kill", func() bool {
			select {
			case <-reported:
				return true
			default:
				return false
			}
		})
	}
	kill(p.PID(), p.Alone())
	pid, killed, err := p.Decoy()
	if err != nil {
		t.Fatal(err)
	}
	kill(pid, killed)
	_, _ = syscall.Wait4(pid, nil, 0, nil)
}

func TestWrapperPausesTheJobOfAKilledShepherd(t *testing.T) {
	p := startPausable(t, `(`+steps+`) & wait`)
	_ = syscall.Kill(p.PID(), syscall.SIGKILL)
	<-p.Alone()
	before := p.pause(t)
	time.Sleep(jobtree.CheckInterval)
	if got := p.count(); got != before {
		t.Errorf("the paused job took %d steps", got-before)
	}
	p.goOn(t)
	testwait.Until(t, "the next step", func() bool { return p.count() > before })
}

func TestStoppedShepherdKeepsTheDeadline(t *testing.T) {
	p := startPausable(t, `(`+steps+`) & wait`)
	testwait.Until(t, "the command to stop", func() bool {
		_ = syscall.Kill(p.PID(), syscall.SIGSTOP)
		return isStopped(p.CommandPID())
	})
	before := p.pause(t)
	time.Sleep(jobtree.CheckInterval)
	if got := p.count(); got != before {
		t.Errorf("the paused job took %d steps", got-before)
	}
	p.goOn(t)
	testwait.Until(t, "the next step", func() bool { return p.count() > before })
	testwait.Until(t, "the command to be stopped as before", func() bool { return isStopped(p.CommandPID()) })
	_ = syscall.Kill(p.PID(), syscall.SIGCONT)
	testwait.Until(t, "the command to continue", func() bool { return !isStopped(p.CommandPID()) })
}

// spins is like steps, but makes no child. So nothing but a pause makes it stop for a debugger.
const spins = `until test -e "$STEPS.end"; do echo >>"$STEPS"; i=0; while [ $i -lt 2000 ]; do i=$((i+1)); done; done`

// finish ends the steps. The job must have made them all, and must end normally.
func (p *pausable) finish(t *testing.T) {
	t.Helper()
	before := p.count()
	testwait.Until(t, "further steps", func() bool { return p.count() > before+2 })
	err := os.WriteFile(p.file+".end", nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if exit := p.Wait(); exit != (Exit{}) {
		t.Errorf("got %+v, want a normal end", exit)
	}
}

func (p *pausable) pauseAndGoOn(t *testing.T) {
	t.Helper()
	before := p.pause(t)
	time.Sleep(jobtree.CheckInterval)
	if got := p.count(); got != before {
		t.Errorf("the paused job took %d steps", got-before)
	}
	p.goOn(t)
	testwait.Until(t, "further steps", func() bool { return p.count() > before+2 })
}

const underGDB = `gdb -nx -q -batch -return-child-result -ex run --args `

func TestPauseHarmsNoProgramThatWatchesTheJob(t *testing.T) {
	for _, c := range []struct{ name, program, script string }{
		{"strace", "strace", `strace -f -o /dev/null sh -c '` + steps + `'`},
		{"strace beside", "strace", `strace -D -e trace=none -o /dev/null sh -c '` + spins + `'`},
		{"gdb", "gdb", underGDB + `sh -c '` + spins + `' >/dev/null`},
		{"gdb and a handler", "gdb", underGDB + `sh -c 'trap "exit 1" WINCH; ` + spins + `' >/dev/null`},
		{"script", "script", `SHELL=/bin/sh script -qec '` + steps + `' /dev/null </dev/null`},
	} {
		t.Run(c.name, func(t *testing.T) {
			testenv.NeedProgram(t, c.program)
			p := startPausable(t, c.script)
			p.pauseAndGoOn(t)
			p.pauseAndGoOn(t)
			p.finish(t)
		})
	}
}

// blocksSignals executes its arguments with all signals blocked.
const blocksSignals = `env --block-signal `

func TestJobThatCannotBePausedUnseenIsPinned(t *testing.T) {
	testenv.NeedProgram(t, "gdb")
	p := startPausable(t, underGDB+blocksSignals+`bash -c '`+spins+`' >/dev/null`)
	if by := p.PinnedBy(); !strings.Contains(by, "under gdb (") {
		t.Fatalf("the job is pinned by %q, want a process under gdb", by)
	}
	p.deadline.mu.Lock()
	p.deadline.set(bootTime(t) | pinBit)
	p.deadline.mu.Unlock()
	time.Sleep((maxNudges + 2) * jobtree.CheckInterval)
	before := p.count()
	testwait.Until(t, "steps after the deadline", func() bool { return p.count() > before+2 })
	p.move(t, time.Hour) // without its program, gdb would be paused before it can exit
	p.finish(t)
}

func TestTracerOutsideTheJobPinsItButDoesNotKeepItRunning(t *testing.T) {
	testenv.NeedRoot(t, "Yama may forbid attaching to another process")
	p := startPausable(t, spins)
	if p.Pinned() {
		t.Fatalf("a plain job is pinned by %s", p.PinnedBy())
	}
	strace := exec.Command(testenv.NeedProgram(t, "strace"), "-e", "trace=none", "-o", os.DevNull, "-p", strconv.Itoa(p.CommandPID()))
	err := strace.Start()
	if err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the pin", func() bool { return strings.Contains(p.PinnedBy(), "under strace (") })
	p.ExtendPinned(bootTime(t) + 2*time.Hour)
	p.Unpin()
	if p.deadline.pinned() {
		t.Error("the pin still counts as confirmed after Unpin")
	}
	p.pauseAndGoOn(t)
	p.finish(t) // that ends strace, and the job reaps it
}
