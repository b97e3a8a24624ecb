package proc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Proc is a program with its arguments, and its current process, if it runs.
type Proc struct {
	Name string
	Path string
	Args []string
	Env  []string // added to our environment
	Log  string   // path of a file; each process of the program appends its output to it

	mu         sync.Mutex
	cmd        *exec.Cmd
	done       chan struct{} // closed when the process has been reaped
	excused    bool          // the end of the current process is expected; see Excuse
	excuseEnds time.Time     // zero unless the excuse was withdrawn
	unexpected []string      // descriptions of the unexpected ends; see EndedAlone
}

// Start starts the program. It passes enter a function that starts the process, and enter must call
// that function. Before the call, enter can switch to another network namespace, as
// netns.Host.Within does.
func (p *Proc) Start(enter func(func() error) error) error { return p.start(enter, false) }

// StartExcused is like Start, for a process that is expected to end. Excuse after Start would come
// too late for a process that ends at once.
func (p *Proc) StartExcused(enter func(func() error) error) error { return p.start(enter, true) }

func (p *Proc) start(enter func(func() error) error, excused bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running() {
		return fmt.Errorf("start %s: it is already running", p.Name)
	}
	p.noteUnexpectedEnd()
	log, err := os.OpenFile(p.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	defer log.Close()
	cmd := exec.Command(p.Path, p.Args...)
	cmd.Env = append(Environ(), p.Env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := enter(cmd.Start); err != nil {
		return fmt.Errorf("start %s: %w", p.Name, err)
	}
	done := make(chan struct{})
	p.cmd, p.done, p.excused, p.excuseEnds = cmd, done, excused, time.Time{}
	go func() {
		_ = cmd.Wait() // ProcessState has the result
		p.mu.Lock()
		defer p.mu.Unlock()
		if !p.excuseEnds.IsZero() && time.Now().After(p.excuseEnds) {
			p.excused = false
		}
		close(done)
	}()
	return nil
}

// Environ returns our environment without the variables that would change the options of a node
// or of a client. Clients that get it ignore the host's configuration files.
func Environ() []string {
	env := []string{"LOCKERD_CLIENT_CONFIG=off"}
	for _, e := range os.Environ() {
		name, _, _ := strings.Cut(e, "=")
		if !strings.HasPrefix(name, "LOCKERD_") && !strings.HasPrefix(name, "IPCLOCKER_") && name != "NOTIFY_SOCKET" {
			env = append(env, e)
		}
	}
	return env
}

func (p *Proc) running() bool {
	if p.cmd == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Running says whether the process runs.
func (p *Proc) Running() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.running()
}

// Pid returns the pid of the most recent process, or 0 if there was none.
func (p *Proc) Pid() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil {
		return 0
	}
	return p.cmd.Process.Pid
}

// Ended returns a channel that is closed when the most recent process has ended.
func (p *Proc) Ended() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.done
}

// Exit describes how the most recent process ended. It is empty if the process runs, or if there
// was none.
func (p *Proc) Exit() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cmd == nil || p.running() {
		return ""
	}
	return p.cmd.ProcessState.String()
}

// noteUnexpectedEnd records how the most recent process ended, unless it was excused.
func (p *Proc) noteUnexpectedEnd() {
	if p.cmd == nil || p.running() || p.excused {
		return
	}
	p.unexpected = append(p.unexpected, fmt.Sprintf("%s ended by itself: %v", p.Name, p.cmd.ProcessState))
	p.excused = true
}

// Excuse declares that the current process is expected to end, so EndedAlone will not report it.
// A process that has already ended is still reported.
func (p *Proc) Excuse() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteUnexpectedEnd()
	p.excused, p.excuseEnds = true, time.Time{}
}

// WithdrawExcuse declares that the current process must keep running if it survives the given time.
func (p *Proc) WithdrawExcuse(after time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.excuseEnds.IsZero() {
		p.excuseEnds = time.Now().Add(after)
	}
}

// EndedAlone describes each process that ended unexpectedly, which means without a valid excuse.
func (p *Proc) EndedAlone() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteUnexpectedEnd()
	return p.unexpected
}

// Signal sends the process a signal.
func (p *Proc) Signal(s syscall.Signal) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.running() {
		return fmt.Errorf("send %v to %s: it is not running", s, p.Name)
	}
	return p.cmd.Process.Signal(s)
}

// Kill ends the process with SIGKILL and waits until it is gone.
func (p *Proc) Kill() {
	p.Excuse()
	if p.Signal(syscall.SIGKILL) == nil {
		<-p.Ended()
	}
}

// exitTimeout is how long a process may take to end after SIGTERM.
const exitTimeout = 15 * time.Second

// Terminate sends SIGTERM and waits for the end of the process. After exitTimeout it kills the
// process. If the process does not run, Terminate, Stop and Continue do nothing.
func (p *Proc) Terminate() error {
	p.Excuse()
	if !p.Running() {
		return nil
	}
	if err := p.Signal(syscall.SIGTERM); err != nil && p.Running() {
		return err
	}
	select {
	case <-p.Ended():
		return nil
	case <-time.After(exitTimeout):
		p.Kill()
		return fmt.Errorf("%s did not end within %v of SIGTERM", p.Name, exitTimeout)
	}
}

// stopTimeout is how long a process may take to stop all its threads.
const stopTimeout = 5 * time.Second

// Stop sends SIGSTOP, and waits until no thread of the process runs. A thread in
// uninterruptible sleep (state D) also counts as stopped: it cannot return to the program.
func (p *Proc) Stop() error {
	if err := p.Signal(syscall.SIGSTOP); err != nil && p.Running() {
		return err
	}
	if !p.Running() {
		return nil
	}
	pid := p.Pid()
	for end := time.Now().Add(stopTimeout); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if Stopped(pid) {
			return nil
		}
	}
	return fmt.Errorf("%s did not stop within %v", p.Name, stopTimeout)
}

// Continue lets a stopped process run again.
func (p *Proc) Continue() error {
	if err := p.Signal(syscall.SIGCONT); err != nil && p.Running() {
		return err
	}
	return nil
}

// Stopped says whether each thread of a process is stopped, in uninterruptible sleep, or dead. It
// reads their states: field 3 of proc_pid_stat(5).
func Stopped(pid int) bool {
	stats, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	if err != nil || len(stats) == 0 {
		return false
	}
	for _, path := range stats {
		b, err := os.ReadFile(path)
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue
		}
		s := string(b)
		i := strings.LastIndex(s, ") ")
		if err != nil || i < 0 || !strings.ContainsAny(s[i+2:i+3], "TDZX") {
			return false
		}
	}
	return true
}
