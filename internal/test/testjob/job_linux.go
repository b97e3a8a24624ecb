package testjob

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testhost"
)

// nobody is the user and the group of ordinary jobs.
const nobody = 65534

// daemon is the user and the group of jobs with Spec.Provable.
const daemon = 1

// A Spec describes a job.
type Spec struct {
	Name    string // one word, unique among the jobs of the lock
	Lock    string
	Host    *testhost.Host // the site must be mounted there
	Shape   Shape
	Options []string // of lockersh
	Env     []string // a job inherits no variables

	// Provable runs the job as daemon instead of nobody. A node takes nobody for a web server, and never
	// counts that user as proven, so the rules that protect a proven hold would not apply.
	Provable bool

	// Holder is a script that replaces the call of lockersh. It takes the lock $LOCK, and runs "$@" with
	// LOCKER_FENCE set. Its process is then the target Lockersh.
	Holder string
	// Wrap is a command that root runs, and that executes the job in its own process.
	Wrap []string
}

// A Job is one call of lockersh. Its processes end with their host at the latest.
type Job struct {
	Spec

	dir      string
	lockersh *exec.Cmd
	exited   chan struct{}
}

// Start starts lockersh in a new session, as cron or a CI runner does. It does not wait for the lock.
func (s *Site) Start(spec Spec) (*Job, error) {
	name := filepath.Join(spec.Lock, spec.Name)
	if err := s.mkdir(name, 0o777); err != nil {
		return nil, err
	}
	j := &Job{Spec: spec, dir: filepath.Join(s.dir, name), exited: make(chan struct{})}
	args := append([]string{"job"}, j.Shape.Command...)
	if j.Holder == "" {
		args = slices.Concat([]string{"--lock", j.Lock}, j.Options, []string{"--"}, args)
	}
	j.lockersh = j.Shell(`echo $$ >pid; exec >>output 2>&1; `+cmp.Or(j.Holder, `exec lockersh "$@"`), args...)
	if j.Wrap != nil {
		wrap(j.lockersh, j.Wrap)
	}
	if err := j.Host.Within(j.lockersh.Start); err != nil {
		return nil, fmt.Errorf("start job %s: %w", j.Name, err)
	}
	go func() {
		_ = j.lockersh.Wait() // ProcessState has the result
		close(j.exited)
	}()
	return j, nil
}

// wrap puts a wrapper in front of a command, and changes the user only after it.
func wrap(cmd *exec.Cmd, wrapper []string) {
	if user := cmd.SysProcAttr.Credential; user != nil {
		cmd.Args = append([]string{"setpriv", "--reuid", fmt.Sprint(user.Uid), "--regid", fmt.Sprint(user.Gid), "--clear-groups"}, cmd.Args...)
	}
	cmd.Path, cmd.Args, cmd.SysProcAttr.Credential = wrapper[0], slices.Concat(wrapper, cmd.Args), nil
}

// Shell returns a command that runs a script as the job's user, in the job's directory.
func (j *Job) Shell(script string, args ...string) *exec.Cmd {
	cmd := exec.Command("/bin/sh", append([]string{"-c", script, "sh"}, args...)...)
	cmd.Dir = filepath.Join(mountPoint, j.Lock, j.Name)
	cmd.Env = append([]string{"PATH=" + binDir + ":" + systemPath, "LOCKERD_CLIENT_CONFIG=off", "LOCK=" + j.Lock}, j.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if !j.Shape.Root {
		id := uint32(nobody)
		if j.Provable {
			id = daemon
		}
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: id, Gid: id}
	}
	return cmd
}

// read returns a file of the job, or "" if the job has not written it yet.
func (j *Job) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(j.dir, name))
	return string(text)
}

// Output returns what lockersh and the command have printed.
func (j *Job) Output() string { return j.read("output") }

// Exit says how lockersh has ended. It returns nil while lockersh runs.
func (j *Job) Exit() *os.ProcessState {
	select {
	case <-j.exited:
		return j.lockersh.ProcessState
	default:
		return nil
	}
}

// start is what a job has reported at its start. The pids are those of its host.
type start struct {
	lockersh, command, parent int
	fence                     uint64
}

func (j *Job) start() (s start, ok bool) {
	_, err := fmt.Sscan(j.read("started")+j.read("pid"), &s.command, &s.parent, &s.fence, &s.lockersh)
	return s, err == nil
}

// Started says whether the command has started.
func (j *Job) Started() bool {
	_, ok := j.start()
	return ok
}

// Fence returns the fence of a job that has started.
func (j *Job) Fence() uint64 {
	s, _ := j.start()
	return s.fence
}

// Workers counts the workers that have begun their work, and those of them that still exist.
func (j *Job) Workers() (begun, alive int) {
	for i := range j.Shape.Workers {
		name := fmt.Sprint("worker", i+1)
		if j.read(name) == "" {
			continue
		}
		begun++
		if flocked(filepath.Join(j.dir, name)) {
			alive++
		}
	}
	return begun, alive
}

// Steps counts the steps that the workers have taken.
func (j *Job) Steps() int { return strings.Count("\n"+j.read("../journal"), "\n"+j.Name+" step") }

func flocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	return unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil
}

// Finish lets the workers end by themselves, with status 0.
func (j *Job) Finish() error { return os.WriteFile(filepath.Join(j.dir, "finish"), nil, 0o644) }

// A Target is the receiver of a signal.
type Target int

const (
	Lockersh Target = iota
	Shepherd        // the command's parent
	Command
	Group // the process group of lockersh
)

// Signal sends a signal to a job that has started. The sender is the job's user, so the signal does
// not reach root's processes below sudo.
func (j *Job) Signal(signal syscall.Signal, targets ...Target) error {
	s, ok := j.start()
	if !ok {
		return fmt.Errorf("job %s has not started", j.Name)
	}
	pids := map[Target]int{Lockersh: s.lockersh, Shepherd: s.parent, Command: s.command, Group: -s.lockersh}
	args := []string{fmt.Sprintf("-%d", signal)}
	for _, target := range targets {
		args = append(args, strconv.Itoa(pids[target]))
	}
	return j.Host.Run(j.Shell(`kill "$@"`, args...))
}
