package systest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/creack/pty"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// scenario is something that a shell, a batch system or a user does to a command. The result
// must be the same without a lock, under flock(1) and under lockersh.
type scenario struct {
	name string
	// job is a script for sh. It creates the file "up" when it is ready for act.
	job string
	// program, if not nil, runs in place of job.
	program  []string
	terminal bool // the job has a terminal, which gets its output
	// caller is a script for sh. It runs "$@", which is the command line of the job, with flock
	// or lockersh before it. Without a caller script, the test itself runs this command line.
	caller string
	act    func(t *testing.T, p *subject)

	status int
	out    string // expected output of the job and its caller, without lockersh's own lines
	alive  string // names of the programs that are still running afterwards
	held   bool   // these programs still have the lock

	// If one of these fields is set, the test skips the scenario for that program. The text says why the
	// program behaves differently.
	flock, lockersh string
}

const (
	isUp         = `: >up; `                                                              // the job is ready
	untilFinish  = `while [ ! -e finish ]; do sleep 0.01; done; `                         // wait until the test creates the file "finish"
	countsSignal = `exec 2>/dev/null; n=0; trap 'n=$((n+1))' %s; : >up; ` + untilFinish + // print how often a signal arrived
		`while [ $n = 0 ]; do sleep 0.01; done; sleep 0.1; echo $n`
	sleeps = `sleep 77 & : >up; wait; echo "not ended"`
)

var scenarios = []scenario{
	{name: "the job ends by itself", job: `echo out; echo err >&2; exit 7`, status: 7, out: "out\nerr\n"},
	{name: "the job kills itself by a signal", job: `kill -SEGV $$`, status: 139},
	{name: "KILL ends the job, but not its child", job: `sleep 77 & kill -KILL $$`, status: 137, alive: "sleep", held: true},
	{name: "TERM ends the job, but not its child", job: `sleep 77 & kill -TERM $$`, status: 143, alive: "sleep", held: true},
	{name: "there is no such program", program: []string{"./no-such-program"}, caller: `"$@" 2>/dev/null`, status: 127, flock: "its exit status is 69"},
	{name: "the program cannot be executed", program: []string{"/etc/passwd"}, caller: `"$@" 2>/dev/null`, status: 126, flock: "its exit status is 69"},

	{name: "TERM to the process", job: sleeps, act: signalProcess(syscall.SIGTERM), status: 143, alive: "sleep", held: true, flock: "it does not forward signals"},
	{name: "HUP to the process", job: sleeps, act: signalProcess(syscall.SIGHUP), status: 129, alive: "sleep", held: true, flock: "it does not forward signals"},
	{name: "KILL to the process", job: sleeps, act: signalProcess(syscall.SIGKILL), status: 137, alive: "sleep", held: true, flock: "its command continues"},
	{name: "USR1 to a process that catches it", job: `trap 'echo usr1; exit 3' USR1; : >up; while :; do sleep 0.01; done`, act: signalProcess(syscall.SIGUSR1), status: 3, out: "usr1\n", flock: "it does not forward signals"},
	{name: "a real-time signal to the process", job: `trap 'echo rt; exit 3' 37; : >up; while :; do sleep 0.01; done`, act: signalProcess(37), status: 3, out: "rt\n", flock: "it does not forward signals"},
	{name: "TERM to the process counts once", job: fmt.Sprintf(countsSignal, "TERM"), act: thenFinish(signalProcess(syscall.SIGTERM)), out: "1\n", flock: "it does not forward signals"},

	{name: "TERM to the group", job: sleeps, act: signalGroup(syscall.SIGTERM), status: 143},
	{name: "KILL to the group", job: sleeps, act: signalGroup(syscall.SIGKILL), status: 137},
	{name: "ABRT to the group", job: sleeps, act: signalGroup(syscall.SIGABRT), status: 134},
	{name: "TERM to the group counts once", job: fmt.Sprintf(countsSignal, "TERM"), act: thenFinish(signalGroup(syscall.SIGTERM)), out: "1\n", flock: "the signal ends it"},
	{name: "INT to the group counts once", job: fmt.Sprintf(countsSignal, "INT"), act: thenFinish(signalGroup(syscall.SIGINT)), out: "1\n", flock: "the signal ends it"},
	{name: "USR2 to the group counts once", job: fmt.Sprintf(countsSignal, "USR2"), act: thenFinish(signalGroup(syscall.SIGUSR2)), out: "1\n", flock: "the signal ends it"},
	{
		name: "STOP and CONT to the group", job: `: >up; while [ ! -e finish ]; do echo >>steps; sleep 0.01; done; echo went on`,
		act: stopAndContinue, out: "went on\n",
	},
	{name: "TERM to each process of the session", job: sleeps, act: signalSession(syscall.SIGTERM), status: 143},

	{name: "an ignored USR1", caller: `trap '' USR1; "$@"`, job: isUp + untilFinish + `echo went on`, act: thenFinish(signalGroup(syscall.SIGUSR1)), out: "went on\n"},
	{name: "an ignored TERM", caller: `trap '' TERM; "$@"`, job: isUp + untilFinish + `echo went on`, act: thenFinish(signalGroup(syscall.SIGTERM)), out: "went on\n"},
	{name: "nohup and a hang-up", caller: `exec nohup "$@"`, job: isUp + untilFinish + `echo went on`, act: thenFinish(signalGroup(syscall.SIGHUP)), out: "went on\n"},
	{name: "in the background of a script, and INT", caller: `"$@" & wait $!`, job: isUp + untilFinish + `echo went on`, act: thenFinish(signalJob(syscall.SIGINT)), out: "went on\n"},

	{name: "timeout", caller: `timeout 1 "$@"`, job: sleeps, status: 124},
	{name: "timeout -s KILL", caller: `timeout -s KILL 1 "$@"`, job: sleeps, status: 137, out: "Killed\n"},
	{name: "timeout --foreground", caller: `timeout --foreground 3 "$@"`, job: sleeps, status: 124, alive: "sleep", held: true, flock: "its command continues"},
	{name: "the job's parent is killed", caller: `"$@"; echo not reached`, job: isUp + untilFinish + `echo went on`, act: thenFinish(signalProcess(syscall.SIGKILL)), status: 137, out: "went on\n"},
	{name: "the job leaves a process behind", job: `sleep 77 >/dev/null 2>&1 & exit 0`, alive: "sleep", held: true},

	{name: "Ctrl-C", terminal: true, job: `: >up; exec sleep 77`, act: press("\x03"), status: 130, out: "^C"},
	{name: "Ctrl-C is caught once", terminal: true, job: `trap 'echo int' INT; : >up; ` + untilFinish + `sleep 0.1; exit 3`, act: thenFinish(press("\x03")), status: 3, out: "^Cint\r\n", flock: "the signal ends it"},
	{name: "the job's terminal is closed", terminal: true, job: `trap 'echo hup >hup; exit 3' HUP; : >up; while :; do sleep 0.01; done`, act: hangUp, status: 3, flock: "the signal ends it"},

	{name: "no input", caller: `"$@" </dev/null`, job: `cat; echo $?`, out: "0\n"},
	{name: "input from a file", caller: `printf 'a\nb\n' | "$@"`, job: `read x; echo "$x"; cat`, out: "a\nb\n"},
	{name: "closed output", caller: `"$@" >&-`, job: `/bin/echo a 2>/dev/null; exit $?`, status: 1, lockersh: "its Go runtime opens /dev/null instead"},
	{name: "a full disk", caller: `"$@" >/dev/full`, job: `/bin/echo a 2>/dev/null; exit $?`, status: 1},
	{name: "a reader that ends early", caller: `{ "$@"; echo $? >status; } | head -n 1; cat status`, job: `exec yes`, out: "y\n141\n"},
	{name: "a slow reader", caller: `"$@" | { sleep 0.3; wc -c; }`, job: `head -c 300000 /dev/zero`, out: "300000\n"},
	{name: "descriptors that it inherits", caller: `exec 8<up8 9>down9; "$@"; cat down9`, job: `cat <&8 >&9`, out: "from 8\n"},

	{name: "what a process inherits", caller: `ulimit -n 60; ulimit -c 0; umask 027; cd /; trap '' USR2; nice -n 3 "$@"`, job: inherited, out: "/\n0027\n%p\n60\nSigBlk: 0000000000000000\nSigIgn: %i\n"},
	{name: "a blocked signal", caller: `exec env --block-signal=USR1 "$@"`, program: []string{"grep", "SigBlk", "/proc/self/status"}, out: "SigBlk:\t0000000000000200\n"},
	{name: "files of limited size", caller: `ulimit -f 1; "$@"`, job: `head -c 5000 /dev/zero >big; exit $?`, status: 153, out: "File size limit exceeded\n"},
	{name: "cron's environment", caller: `exec env -i PATH=/usr/bin:/bin HOME=/ SCENARIO="$SCENARIO" IPCLOCKER_HOST="$IPCLOCKER_HOST" "$@"`, job: `env | grep -vE '^(LOCKER|IPCLOCKER|SCENARIO|_=)' | sort`, out: "HOME=/\nPATH=/usr/bin:/bin\nPWD=%d\n"},
}

// inherited prints what a process keeps over execve(2).
const inherited = `pwd; umask; nice; ulimit -n; grep -E 'SigBlk|SigIgn' /proc/$$/status | tr '\t' ' '`

// TestCommandsBehaveAsWithoutALock runs each scenario without a lock, under flock and under
// lockersh. The results must be equal.
func TestCommandsBehaveAsWithoutALock(t *testing.T) {
	must(t, os.Setenv("LC_ALL", "C"))
	f := start(t, farm.Options{})
	ways := []struct {
		name string
		wrap func(dir string) []string
		free func(dir string) []string // exits with 0 if the lock is free
	}{
		{"plainly", func(string) []string { return nil }, nil},
		{"under flock", func(dir string) []string { return []string{"flock", dir + "/lock"} }, func(dir string) []string { return []string{"flock", "-n", dir + "/lock", "true"} }},
		{"under lockersh", func(dir string) []string { return []string{lockersh, "--lock", filepath.Base(dir), "--"} }, func(dir string) []string { return []string{lockersh, "--try", "--lock", filepath.Base(dir), "true"} }},
	}
	for _, c := range scenarios {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			for _, w := range ways {
				if w.name == "under flock" && c.flock != "" || w.name == "under lockersh" && c.lockersh != "" {
					continue // the field says why
				}
				t.Run(w.name, func(t *testing.T) {
					t.Parallel()
					p := newSubject(t, f.Nodes[0])
					p.run(t, &c, w.wrap(p.dir))
					if w.free != nil {
						p.lock(t, &c, w.free(p.dir))
					}
				})
			}
		})
	}
}

// subject is the command to which a scenario is applied.
type subject struct {
	dir string // its working directory
	env []string
	cmd *exec.Cmd // the caller, which is the first process of a session and a process group

	tty    *os.File // the user's side of the terminal
	screen *os.File // the job's side of the terminal
}

func newSubject(t *testing.T, at *farm.Node) *subject {
	t.Helper()
	dir, err := os.MkdirTemp("", "scenario-")
	must(t, err)
	p := &subject{dir: dir}
	p.env = append(farm.Environ(), "IPCLOCKER_HOST="+at.Client(), "SCENARIO="+filepath.Base(dir))
	must(t, os.WriteFile(dir+"/up8", []byte("from 8\n"), 0o600))
	t.Cleanup(func() {
		for _, q := range p.processes(t) {
			_ = syscall.Kill(q.pid, syscall.SIGKILL)
		}
		for until := time.Now().Add(grantTime); len(p.processes(t)) > 0; time.Sleep(time.Millisecond) {
			if time.Now().After(until) {
				t.Errorf("processes are still running after SIGKILL: %v", p.processes(t))
				break
			}
		}
		_ = os.RemoveAll(dir)
	})
	return p
}

// run starts the job, applies the scenario, and checks the result.
func (p *subject) run(t *testing.T, c *scenario, wrap []string) {
	t.Helper()
	argv := c.program
	if argv == nil {
		argv = []string{"sh", "-c", c.job}
	}
	argv = slices.Concat(wrap, argv)
	if c.caller != "" {
		argv = slices.Concat([]string{"sh", "-c", c.caller, "caller"}, argv)
	}
	// The output goes to a file. A pipe would stay open until the last remaining process has
	// ended.
	out, err := os.Create(p.dir + "/out")
	must(t, err)
	defer out.Close()
	p.cmd = exec.Command(argv[0], argv[1:]...)
	p.cmd.Dir, p.cmd.Env = p.dir, p.env
	p.cmd.Stdout, p.cmd.Stderr = out, out
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if c.terminal {
		master, slave, err := pty.Open()
		must(t, err)
		defer master.Close()
		p.tty, p.screen = master, slave
		p.cmd.Stdin, p.cmd.Stdout, p.cmd.Stderr = slave, slave, slave
		p.cmd.SysProcAttr.Setctty = true
	}
	must(t, p.cmd.Start())
	if c.act != nil {
		testwait.Within(t, grantTime, "the job to be ready", func() error {
			_, err := os.Stat(p.dir + "/up")
			return err
		})
		c.act(t, p)
	}
	ended := make(chan struct{})
	go func() {
		_ = p.cmd.Wait() // ProcessState says how it ended
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(grantTime):
		t.Errorf("the command has not ended; these processes run: %v", p.processes(t))
		_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
		<-ended
	}
	if got := farm.ExitCode(p.cmd.ProcessState); got != c.status {
		t.Errorf("exit status %d, want %d", got, c.status)
	}
	testwait.Within(t, grantTime, "the remaining processes to be "+strconv.Quote(c.alive), func() error {
		if left := p.left(t); left != c.alive {
			return fmt.Errorf("the remaining processes are %q", left)
		}
		return nil
	})
	if c.terminal {
		_ = p.screen.Close()
		_, _ = io.Copy(out, p.tty) // until the error that says that the job's side is closed
	}
	p.output(t, c)
}

// ignored returns the set of signals that this process ignores. The processes that it starts
// ignore them, too.
func ignored(t *testing.T) (set uint64) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/status")
	must(t, err)
	_, rest, _ := strings.Cut(string(text), "SigIgn:")
	_, err = fmt.Sscanf(rest, "%x", &set)
	must(t, err)
	return set
}

// output checks the output of the job and its caller. A process may have outlived its caller,
// and may still write.
func (p *subject) output(t *testing.T, c *scenario) {
	t.Helper()
	nice, err := unix.Getpriority(unix.PRIO_PROCESS, 0) // the system call returns 20-nice
	must(t, err)
	want := strings.NewReplacer("%d", p.dir, "%p", strconv.Itoa(20-nice+3), "%i", fmt.Sprintf("%016x", ignored(t)|1<<(syscall.SIGUSR2-1))).Replace(c.out)
	testwait.Within(t, grantTime, "the output", func() error {
		b, err := os.ReadFile(p.dir + "/out")
		if err != nil {
			return err
		}
		got := ""
		for line := range strings.Lines(string(b)) {
			if !strings.HasPrefix(line, "lockersh: ") {
				got += line
			}
		}
		if got != want {
			return fmt.Errorf("got %q, want %q", b, want)
		}
		return nil
	})
}

// lock checks whether another client can get the lock now.
func (p *subject) lock(t *testing.T, c *scenario, free []string) {
	t.Helper()
	try := func() error {
		cmd := exec.Command(free[0], free[1:]...)
		cmd.Env = p.env
		return cmd.Run()
	}
	if c.held {
		if try() == nil {
			t.Errorf("another client got the lock while %s runs, want it held", c.alive)
		}
		return
	}
	testwait.Within(t, grantTime, "the lock to be free", try)
}

// descendant is the caller or one of its descendants. The test recognizes it by the variable
// SCENARIO in its environment.
type descendant struct {
	pid  int
	name string
	exe  string
}

func (p *subject) processes(t *testing.T) []descendant {
	t.Helper()
	dirs, err := filepath.Glob("/proc/[0-9]*")
	must(t, err)
	var all []descendant
	mark := []byte("SCENARIO=" + filepath.Base(p.dir) + "\x00")
	for _, dir := range dirs {
		env, err := os.ReadFile(dir + "/environ")
		if err != nil || !bytes.Contains(env, mark) {
			continue
		}
		name, err := os.ReadFile(dir + "/comm")
		exe, err2 := os.Readlink(dir + "/exe")
		if errors.Join(err, err2) != nil {
			continue // the process has just ended
		}
		pid, err := strconv.Atoi(filepath.Base(dir))
		must(t, err)
		all = append(all, descendant{pid: pid, name: strings.TrimSpace(string(name)), exe: exe})
	}
	return all
}

// left returns the names of the remaining processes, without those of lockersh and flock.
func (p *subject) left(t *testing.T) string {
	t.Helper()
	var names []string
	for _, q := range p.processes(t) {
		if q.exe != lockersh && filepath.Base(q.exe) != "flock" {
			names = append(names, q.name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func signalProcess(s syscall.Signal) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) { must(t, syscall.Kill(p.cmd.Process.Pid, s)) }
}

func signalGroup(s syscall.Signal) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) { must(t, syscall.Kill(-p.cmd.Process.Pid, s)) }
}

// signalSession signals each process of the session separately, like pkill -s.
func signalSession(s syscall.Signal) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) {
		// p.processes would miss a process inside execve, whose environment is empty for a moment.
		dirs, err := filepath.Glob("/proc/[0-9]*")
		must(t, err)
		for _, dir := range dirs {
			pid, err := strconv.Atoi(filepath.Base(dir))
			must(t, err)
			if sid, err := unix.Getsid(pid); err == nil && sid == p.cmd.Process.Pid {
				_ = syscall.Kill(pid, s) // an earlier signal may have ended it
			}
		}
	}
}

// signalJob signals the caller's child, but not the caller, like kill $! in a script.
func signalJob(s syscall.Signal) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) {
		for _, q := range p.processes(t) {
			if st, err := procfs.Read(q.pid); err == nil && int(st.Parent) == p.cmd.Process.Pid {
				must(t, syscall.Kill(q.pid, s))
			}
		}
	}
}

// press sends keys from the job's terminal.
func press(keys string) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) {
		_, err := p.tty.WriteString(keys)
		must(t, err)
	}
}

func hangUp(t *testing.T, p *subject) { must(t, p.tty.Close()) }

// thenFinish acts on the job, and then creates the file "finish", which lets the job end.
func thenFinish(act func(*testing.T, *subject)) func(*testing.T, *subject) {
	return func(t *testing.T, p *subject) {
		act(t, p)
		must(t, os.WriteFile(p.dir+"/finish", nil, 0o600))
	}
}

// stopAndContinue stops the process group for a while. Meanwhile the job must do nothing.
func stopAndContinue(t *testing.T, p *subject) {
	steps := func() int64 {
		info, err := os.Stat(p.dir + "/steps")
		if err != nil {
			return 0
		}
		return info.Size()
	}
	testwait.Within(t, grantTime, "the job to work", func() error {
		if steps() == 0 {
			return errors.New("the job has made no step yet")
		}
		return nil
	})
	signalGroup(syscall.SIGSTOP)(t, p)
	testwait.Within(t, grantTime, "all processes to stop", func() error {
		for _, q := range p.processes(t) {
			if pgid, err := unix.Getpgid(q.pid); err != nil || pgid != p.cmd.Process.Pid {
				continue
			}
			// State D counts as stopped, too. A process stays in that state if its child was
			// stopped between vfork and execve.
			b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", q.pid))
			if err == nil && !bytes.Contains(b, []byte(") T ")) && !bytes.Contains(b, []byte(") D ")) {
				return fmt.Errorf("%s still runs", q.name)
			}
		}
		return nil
	})
	before := steps()
	time.Sleep(100 * time.Millisecond) // enough time for ten steps
	if n := steps() - before; n > 0 {
		t.Errorf("the job made %d steps while it was stopped, want none", n)
	}
	signalGroup(syscall.SIGCONT)(t, p)
	must(t, os.WriteFile(p.dir+"/finish", nil, 0o600))
}
