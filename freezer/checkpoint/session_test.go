package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"
)

// field returns the number that follows a name, such as "pid", in the last line that the job
// has printed. The role "count" prints such lines, and "spin" prints one.
func (j *job) field(name string) int {
	lines := j.lines()
	words := strings.Fields(lines[len(lines)-1])
	n, _ := strconv.Atoi(words[slices.Index(words, name)+1])
	return n
}

// startInShellSession starts a shell in a session of its own. The shell starts a child that
// has the role "count". When the child has ended, the shell runs lastCommand.
// startInShellSession returns the shell, and the pid of the child.
func startInShellSession(t *testing.T, lastCommand string) (*job, int) {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/bin/sh", "-c", `"$0" & wait $!; `+lastCommand, program)
	cmd.Env = append(os.Environ(), roleVariable+"=count")
	j := startJob(t, cmd)
	return j, j.field("pid")
}

func TestRestartedJobHasTheRightSessionAndGroup(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	ourSession, err := unix.Getsid(0)
	if err != nil {
		t.Fatal(err)
	}
	ourGroup := syscall.Getpgrp()
	const old = -1 // not 0: that stands for a session or group outside the pid namespace
	for _, c := range []struct {
		name             string
		leader           bool // the job leads its session
		groups, sessions bool // keep them
		newPIDs          bool
		session, group   int // expected after the restart; old: the same as before
	}{
		{name: "a leader joins us", leader: true, session: ourSession, group: ourGroup},
		{name: "a leader keeps its group", leader: true, groups: true, session: ourSession, group: old},
		{name: "a leader keeps its session", leader: true, sessions: true, session: old, group: old},
		{name: "a leader keeps both", leader: true, groups: true, sessions: true, session: old, group: old},
		{name: "a leader keeps both in a namespace", leader: true, groups: true, sessions: true, newPIDs: true, session: old, group: old},
		{name: "a member joins us", session: ourSession, group: ourGroup},
		{name: "a member keeps its group", groups: true, session: ourSession, group: old},
		{name: "a member keeps its session", sessions: true, session: old, group: old},
		{name: "a member keeps both", groups: true, sessions: true, session: old, group: old},
		{name: "a member keeps both in a namespace", groups: true, sessions: true, newPIDs: true, session: old, group: old},
	} {
		t.Run(c.name, func(t *testing.T) {
			var j *job
			pid := 0
			if c.leader {
				j = startRole(t, "count")
				pid = j.pid()
			} else {
				j, pid = startInShellSession(t, "exit")
			}
			before := [2]int{j.field("session"), j.field("group")}
			file, _ := j.save(t, func(o *Order) {
				o.Target = Tree(pid)
				if !c.leader {
					o.Signal = 0
				}
			})
			j.kill()
			at := j.number()
			restart(t, Plan{File: file, KeepGroups: c.groups, KeepSessions: c.sessions, NewPIDs: c.newPIDs})
			j.await(t, "the restarted job to count", func() bool { return j.number() > at+1 || j.number() < at })
			want := [2]int{c.session, c.group}
			for i := range want {
				if want[i] == old {
					want[i] = before[i]
				}
			}
			if got := [2]int{j.field("session"), j.field("group")}; got != want {
				t.Errorf("got session and group %d, want %d; before the restart they were %d", got, want, before)
			}
			if c.leader && !c.newPIDs && j.field("parent") != os.Getpid() {
				t.Errorf("got the parent %d, want this process, %d", j.field("parent"), os.Getpid())
			}
		})
	}
}

// The leader of the job's session and group was not checkpointed, and still runs. So the
// numbers of that session and group are in use, and the restarted job cannot have them.
func TestSessionInUseIsATemporaryError(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j, pid := startInShellSession(t, "exec sleep 1000")
	file, _ := j.save(t, func(o *Order) { o.Target, o.Signal = Tree(pid), 0 })
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	j.await(t, "the child's pid to be free", func() bool { return !exists(pid) })
	for _, c := range []struct {
		groups, sessions bool
		want             string
	}{
		{true, false, fmt.Sprintf(`the process group number %d is in use by "sleep"`, j.pid())},
		{false, true, fmt.Sprintf(`the session number %d is in use by "sleep"`, j.pid())},
	} {
		_, err := Restart(t.Context(), Plan{File: file, KeepGroups: c.groups, KeepSessions: c.sessions})
		if e := (*Error)(nil); !errors.As(err, &e) || e.Class != Temp || e.Errno != syscall.EBUSY || !strings.Contains(err.Error(), c.want) {
			t.Errorf("keep groups %v, sessions %v: got error %v, want a temporary one: %s", c.groups, c.sessions, err, c.want)
		}
	}
}

func TestPipelineIsCheckpointedAsAGroup(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startScript(t, `i=0; while :; do i=$((i+1)); echo $i; sleep 0.02; done | sed -u s/^/x/ | while read l; do echo ${l#x} line; done; exit 3`)
	n := len(tree(j.pid()))
	file, r := j.save(t, func(o *Order) { o.Target = Group(j.pid()) })
	if len(r.Manifest.Processes) < 4 || len(r.Manifest.Processes) > n+1 {
		t.Errorf("got %d processes in the file, want 4 to %d", len(r.Manifest.Processes), n+1)
	}
	restart(t, Plan{File: file, KeepGroups: true})
	j.awaitProgress(t)
	lines := j.lines()
	for i, line := range lines {
		if line != fmt.Sprintf("%d line", i+1) {
			t.Fatalf("got the line %q, want %q: data in the pipes was lost", line, fmt.Sprintf("%d line", i+1))
		}
	}
	if pgid, err := unix.Getpgid(r.Manifest.Processes[1].PID); err != nil || pgid != j.pid() {
		t.Errorf("got the process group %d of a child, error %v; want %d", pgid, err, j.pid())
	}
}

func TestAllThreadsAreRestored(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "threads")
	file, r := j.save(t)
	if len(r.Manifest.Processes[0].Threads) < 9 {
		t.Errorf("got the threads %d in the manifest, want at least 9", r.Manifest.Processes[0].Threads)
	}
	restart(t, Plan{File: file})
	seen, from := map[string]bool{}, len(j.lines())
	j.await(t, "all ten threads to count", func() bool {
		for _, line := range j.lines()[from:] {
			_, thread, _ := strings.Cut(line, "thread ")
			seen[thread] = true
		}
		return len(seen) >= 10
	})
}

func TestInvalidTargetsAreRefused(t *testing.T) {
	// Not parallel: one target is this process's own tree. If another test were restoring a job
	// in it, the refusal would have another reason.
	needCRIU(t)
	j := startScript(t, `setsid sleep 1000 & echo ready; sleep 1000; :`)
	j.await(t, "a child in another session", func() bool {
		for _, pid := range tree(j.pid()) {
			if p, err := readProcess(pid); err == nil && p.session != j.pid() {
				return true
			}
		}
		return false
	})
	for _, c := range []struct {
		target Target
		want   string
	}{
		{Single(j.pid()), "and CRIU saves only whole trees: checkpoint the tree of "},
		{Session(j.pid()), "does not belong to the session"},
		{Tree(os.Getpid()), "includes the program that makes the checkpoint"},
		{Tree(1), "1 is not the id of a process, group or session that can be checkpointed"},
		{Group(4194303), "there is no process in group 4194303"},
		{Tree(4194303), "there is no process 4194303"},
	} {
		_, err := Checkpoint(t.Context(), Order{Target: c.target, File: j.path("no.ckpt"), CRIU: needCRIU(t)})
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: got error %v, want %q", c.target, err, c.want)
		}
	}
	checkNoPrivateDirs(t, j.dir)
}

// Processes in another pid or mount namespace are refused. CRIU would save some of them, but
// could not restore them.
func TestOtherNamespacesAreRefused(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	elsewhere := func(flags uintptr, name string, args ...string) *job {
		cmd := exec.Command(name, args...)
		cmd.Env = append(os.Environ(), roleVariable+"=count", "GORACE=atexit_sleep_ms=0")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: flags}
		return startJob(t, cmd)
	}
	j := elsewhere(syscall.CLONE_NEWNS, "/proc/self/exe")
	k := elsewhere(syscall.CLONE_NEWPID|syscall.CLONE_NEWNS, "/proc/self/exe")
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	l := elsewhere(0, "/bin/sh", "-c", `unshare -m "$0"; :`, program)
	n := elsewhere(0, "/bin/sh", "-c", `unshare -n "$0"; :`, program)
	u := elsewhere(0, "/bin/sh", "-c", `unshare -u "$0"; :`, program)
	m := startRole(t, "count")
	file, _ := m.save(t)
	r := restart(t, Plan{File: file, NewPIDs: true})
	m.awaitProgress(t)
	inside := 0
	for _, pid := range tree(r.PID()) {
		if p, err := readProcess(pid); err == nil && p.parent == r.PID() && p.lives() {
			inside = pid
		}
	}
	for _, c2 := range []struct {
		name string
		j    *job
		pid  int
		want string
	}{
		{"mount namespace", j, j.pid(), "another mount namespace than this program"},
		{"pid namespace", k, k.pid(), "another pid namespace than this program"},
		{"mount namespace of a child", l, l.pid(), "another mount namespace than this program"},
		{"network namespace of a child", n, n.pid(), "another network namespace than the eldest process"},
		{"UTS namespace of a child", u, u.pid(), "one of its processes is in another namespace than the eldest process"},
		{"job restarted with NewPIDs", m, inside, "or of cr_restart --no-restore-pid"},
		{"stage of that job", m, r.PID(), "or of cr_restart --no-restore-pid"},
	} {
		_, err := Checkpoint(t.Context(), Order{Target: Tree(c2.pid), File: c2.j.path("x"), Signal: syscall.SIGKILL, CRIU: c})
		if e := (*Error)(nil); !errors.As(err, &e) || e.Class != Env || e.Errno != syscall.EOPNOTSUPP || !strings.Contains(err.Error(), c2.want) {
			t.Errorf("%s: got error %v, want %q", c2.name, err, c2.want)
		}
		checkNoPrivateDirs(t, c2.j.dir)
		c2.j.awaitProgress(t)
	}
}

// startOnTerminal starts a job on a pseudo-terminal. The job numbers the lines that it reads.
// startOnTerminal also returns the terminal's master.
func startOnTerminal(t *testing.T) (*job, *os.File) {
	t.Helper()
	master, slave, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = master.Close() })
	defer slave.Close()
	j := &job{cmd: exec.Command("/bin/sh", "-c", `exec 3>>out; i=0; while read word; do i=$((i+1)); echo $i $word; echo $i $word >&3; done`), dir: t.TempDir()}
	j.cmd.Dir, j.cmd.Stdin, j.cmd.Stdout, j.cmd.Stderr = j.dir, slave, slave, slave
	j.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := j.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(j.kill)
	typeLine(t, master, "one")
	j.await(t, "the job to read the first line", func() bool { return j.number() == 1 })
	return j, master
}

// typeLine types a word and Enter.
func typeLine(t *testing.T, master *os.File, word string) {
	t.Helper()
	if _, err := fmt.Fprintln(master, word); err != nil {
		t.Fatal(err)
	}
}

func TestRestartedJobGetsTheNewTerminal(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j, _ := startOnTerminal(t)
	file, r := j.save(t)
	if len(r.Manifest.Terminals) != 1 || r.Manifest.Terminals[0].Session != j.pid() {
		t.Errorf("got the terminals %+v in the manifest, want the job's one", r.Manifest.Terminals)
	}
	master, slave, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer master.Close()
	cmd := exec.Command("/proc/self/exe", file)
	cmd.Env = append(os.Environ(), roleVariable+"=restart")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = slave, slave, slave
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = slave.Close()
	t.Cleanup(func() { (&job{cmd: cmd}).kill() })
	typeLine(t, master, "two")
	j.await(t, "the job to read from the new terminal", func() bool { return j.number() == 2 })
	if fg, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPGRP); err != nil || fg != cmd.Process.Pid {
		t.Errorf("got the foreground process group %d, error %v; want %d", fg, err, cmd.Process.Pid)
	}

	var e *Error
	if _, err := Restart(t.Context(), Plan{File: file}); !errors.As(err, &e) || e.Class != Temp && e.Errno != syscall.ENOTTY {
		t.Errorf("restart without a terminal: got error %v, want a temporary one or %v", err, syscall.ENOTTY)
	}
}

// A shell has ended, but a background process still belongs to its session. So the shell's pid
// is still in use, as the number of the session.
func TestSessionIDWithoutItsLeaderIsInUse(t *testing.T) {
	out, err := exec.Command("setsid", "sh", "-c", `set -m; sleep 1000 <&- >&- 2>&- & echo $$ $!`).Output()
	if err != nil {
		t.Fatal(err)
	}
	var shell, left int
	if _, err := fmt.Sscan(string(out), &shell, &left); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(left, syscall.SIGKILL) })
	m := &Manifest{Processes: []Process{{PID: shell}}}
	if _, err := m.findIDInUse(nil); !errors.Is(err, ErrInUse) {
		t.Errorf("got %v, want %v", err, ErrInUse)
	}
}
