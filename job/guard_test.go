package job

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// This test binary also runs as two helper programs. "guarded ID ARGV..." runs a command with a
// guard. "member NAME [closefiles] [ignoreterm]" is a process of that command.
func init() {
	if len(os.Args) < 3 {
		return
	}
	switch os.Args[1] {
	case "guarded":
		os.Exit(guardedMain(os.Args[2], os.Args[3:]))
	case "member":
		if slices.Contains(os.Args, "ignoreterm") {
			signal.Ignore(syscall.SIGTERM)
		}
		os.Exit(memberMain(os.Args[2], slices.Contains(os.Args, "closefiles")))
	}
}

// guardedMain runs a command with a guard. Each line of its standard input makes it call a
// method of the guard. The command inherits descriptor 3.
func guardedMain(id string, argv []string) int {
	g, err := StartGuard(id, "a test")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	file := os.NewFile(3, "inherited")
	unix.CloseOnExec(3)
	j, err := Prepare(Options{Argv: argv})
	if err == nil {
		err = g.Watch(j.PID(), file)
	}
	if err == nil {
		err = j.Open([]string{Mark(id)}, file)
	}
	_ = file.Close()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	fmt.Println("pid", j.PID())
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		word, rest, _ := strings.Cut(in.Text(), " ")
		switch word {
		case "extend":
			at, _ := time.ParseDuration(rest)
			err = g.Extend(at)
		case "mark":
			err = g.Mark(rest)
		case "strike":
			g.Strike()
		case "dismiss":
			g.Dismiss()
		case "gone":
			<-g.Gone()
		}
		fmt.Println("done", word, err)
	}
	return 0
}

// memberMain prints its name and pid, and sleeps for ten times testTimeout. With closeFiles, it
// closes all inherited descriptors.
func memberMain(name string, closeFiles bool) int {
	shut := func(from, to int) {
		for fd := from; closeFiles && fd < to; fd++ {
			if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
				_ = unix.Close(fd)
			}
		}
	}
	shut(3, 1024)
	fmt.Println(name, os.Getpid())
	shut(0, 3)
	time.Sleep(10 * testTimeout) // a test must not mistake this exit for a kill
	return 0
}

func bootTime(t *testing.T) time.Duration {
	t.Helper()
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		t.Fatal(err)
	}
	return time.Duration(ts.Nano())
}

// guarded is a running "guarded" program.
type guarded struct {
	*exec.Cmd
	id   string
	in   io.WriteCloser
	out  *lines
	pids map[string]int // by name; "pid" is the command
	far  *os.File       // the other end of the socket that the command inherits
}

// newID returns a random id for a mark. A fixed id would not do: the guard of an earlier test
// may still be killing processes with that test's mark.
func newID() string { return fmt.Sprintf("%016x", rand.Uint64()) }

// startGuarded runs a shell script with a guard. In the script, $1 is this test binary, which
// the script starts as "$1 member NAME". startGuarded waits until the given number of members
// have printed their pids.
func startGuarded(t *testing.T, script string, members int) *guarded {
	t.Helper()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.SetNonblock(pair[1], true); err != nil { // for deadlines
		t.Fatal(err)
	}
	g := &guarded{id: newID(), pids: make(map[string]int), far: os.NewFile(uintptr(pair[1]), "far end")}
	t.Cleanup(func() { _ = g.far.Close() })
	near := os.NewFile(uintptr(pair[0]), "near end")
	defer near.Close()
	g.Cmd = exec.Command(os.Args[0], "guarded", g.id, "sh", "-c", script, "sh", os.Args[0])
	g.ExtraFiles = []*os.File{near}
	g.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0") // the default is 1000
	g.Stderr = os.Stderr
	if g.in, err = g.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	g.Stdout = w
	if err := g.Start(); err != nil {
		t.Fatal(err)
	}
	_ = w.Close()
	t.Cleanup(func() {
		_ = g.Process.Kill()
		_ = g.Wait()
		for _, pid := range g.pids {
			if running(pid) {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
	})
	g.out = readLines(t, r)
	for range members + 1 {
		name, number, _ := strings.Cut(g.out.next(), " ")
		pid, err := strconv.Atoi(number)
		if err != nil {
			t.Fatalf("got %q, want a pid: %v", number, err)
		}
		g.pids[name] = pid
	}
	return g
}

// tell sends a line to the program's standard input, and waits for its answer.
func (g *guarded) tell(t *testing.T, order string) {
	t.Helper()
	if _, err := io.WriteString(g.in, order+"\n"); err != nil {
		t.Fatal(err)
	}
	word, _, _ := strings.Cut(order, " ")
	if got := g.out.next(); got != "done "+word+" <nil>" {
		t.Fatalf("%s: got the answer %q, want no error", order, got)
	}
}

// living returns the names of the processes that still run.
func (g *guarded) living() (names []string) {
	for name, pid := range g.pids {
		if running(pid) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// traceable is a script that starts three processes, and then becomes the command. After the
// wrapper and the command have died, the guard finds them by their mark. "marked" has closed the
// inherited file.
const traceable = `setsid -f "$1" member marked closefiles
setsid -f "$1" member holding
"$1" member child &
exec "$1" member command`

// untraceable starts a process that can be found only while the wrapper lives.
const untraceable = `setsid -f env -i "$1" member untraceable closefiles
`

func TestGuardKillsAllProcessesOfTheCommand(t *testing.T) {
	for _, tc := range []struct {
		name, script string
		members      int
		fault        func(t *testing.T, g *guarded) error
	}{
		{"program killed", traceable, 4, func(_ *testing.T, g *guarded) error { return g.Process.Kill() }},
		{"program stopped", untraceable + traceable, 5, func(t *testing.T, g *guarded) error {
			g.tell(t, "extend "+(bootTime(t)+100*time.Millisecond).String())
			return g.Process.Signal(syscall.SIGSTOP)
		}},
		{"Strike", untraceable + traceable, 5, func(t *testing.T, g *guarded) error { g.tell(t, "strike"); return nil }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			g := startGuarded(t, tc.script, tc.members)
			// These processes do not belong to the job: their marks only look like its mark, or
			// the id is in another variable.
			var others []*exec.Cmd
			for _, env := range []string{markName + "=" + g.id + "0", markName + "=x" + g.id + ",y", "X=" + g.id} {
				c := exec.Command("sleep", "1000")
				c.Env = append(os.Environ(), env)
				if err := c.Start(); err != nil {
					t.Fatal(err)
				}
				defer func() {
					_ = c.Process.Kill()
					_ = c.Wait()
				}()
				others = append(others, c)
			}
			if got := g.living(); len(got) != tc.members+1 {
				t.Fatalf("got the running processes %v, want %d", got, tc.members+1)
			}
			closed := make(chan []string, 1) // the processes that ran when the socket was closed
			go func() {
				_, _ = io.Copy(io.Discard, g.far)
				closed <- g.living()
			}()
			if err := tc.fault(t, g); err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, "the end of all processes", func() bool { return len(g.living()) == 0 })
			if tc.name == "program stopped" {
				_ = g.Process.Kill() // it has a copy of the command's socket open
			}
			_ = g.in.Close()
			select {
			case left := <-closed:
				if len(left) > 0 {
					t.Errorf("the inherited socket was closed while %v still ran", left)
				}
			case <-time.After(testTimeout):
				t.Errorf("the inherited socket is still open after %v", testTimeout)
			}
			for _, c := range others {
				if !running(c.Process.Pid) {
					t.Errorf("the guard killed a process of another job, with %q", c.Env[len(c.Env)-1])
				}
			}
		})
	}
}

// Processes that were restored from a checkpoint have the mark of their earlier run.
func TestGuardKillsRestoredProcesses(t *testing.T) {
	earlier := newID()
	g := startGuarded(t, `setsid -f env `+markName+`=x,`+earlier+` "$1" member restored closefiles
exec "$1" member command`, 2)
	g.tell(t, "mark "+earlier)
	if err := g.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the end of all processes", func() bool { return len(g.living()) == 0 })
}

func TestExtendMovesTheDeadline(t *testing.T) {
	g := startGuarded(t, `exec "$1" member command`, 1)
	first := bootTime(t) + 3*time.Second
	g.tell(t, "extend "+first.String())
	last := first + 500*time.Millisecond
	g.tell(t, "extend "+last.String())
	if err := g.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the end of the command", func() bool { return !running(g.pids["command"]) })
	if at := bootTime(t); at < last || at > last+testTimeout {
		t.Errorf("the guard killed the command %v after the deadline, want 0 to %v", at-last, testTimeout)
	}
}

func TestGuardKillsAtOnceIfTheDeadlineHasPassed(t *testing.T) {
	g := startGuarded(t, `exec "$1" member command`, 1)
	g.tell(t, "extend -1s")
	testwait.Until(t, "the end of the command", func() bool { return !running(g.pids["command"]) })
	g.tell(t, "gone")
}

func TestDismissedGuardKillsNothing(t *testing.T) {
	g := startGuarded(t, traceable, 4)
	deadline := bootTime(t) + 2*time.Second
	g.tell(t, "extend "+deadline.String())
	g.tell(t, "dismiss")
	g.tell(t, "gone")
	g.tell(t, "dismiss")
	// All processes must still run 200 ms after the deadline.
	time.Sleep(deadline + 200*time.Millisecond - bootTime(t))
	if got := g.living(); len(got) != 5 {
		t.Errorf("got the running processes %v, want 5", got)
	}
}

func TestGoneReportsAKilledGuard(t *testing.T) {
	g := startGuarded(t, `exec "$1" member command`, 1)
	guard := 0
	all, _ := procfs.PIDs()
	for _, pid := range all {
		text, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/cmdline")
		if argv := strings.Split(string(text), "\x00"); len(argv) > 2 && argv[0] == guardName && argv[2] == g.id && sameProgram(pid) {
			guard = pid
		}
	}
	if guard == 0 {
		t.Fatal("found no process of the guard")
	}
	if err := syscall.Kill(guard, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	g.tell(t, "gone")
	if !running(g.pids["command"]) {
		t.Error("the command ended with its guard, want it to run on")
	}
}

// sameProgram reports whether a process executes this test binary.
func sameProgram(pid int) bool {
	theirs, err := os.Stat("/proc/" + strconv.Itoa(pid) + "/exe")
	ours, oursErr := os.Stat("/proc/self/exe")
	return errors.Join(err, oursErr) == nil && os.SameFile(theirs, ours)
}

// The script hop forks a child and exits. The child executes the script again, and so on. Half
// of the time, the newest process of this chain is in execve(2).
func TestGuardKillsConstantlyForkingProcess(t *testing.T) {
	hop := t.TempDir() + "/hop"
	text := "#!/bin/sh\n[ \"$1\" ] && echo hop $$ && shift\nexec </dev/null >/dev/null 2>&1\nsetsid -f \"$0\" ''\n"
	if err := os.WriteFile(hop, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	g := startGuarded(t, `setsid -f `+hop+` first; exec "$1" member command`, 2)
	// If the guard fails, the removal of the script ends the chain of processes. The cleanup
	// of startGuarded cannot kill them, because the pid changes all the time.
	defer os.Remove(hop)
	_ = g.Process.Kill()
	if err := g.far.SetReadDeadline(time.Now().Add(testTimeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, g.far); err != nil {
		t.Fatalf("the inherited socket is still open: %v", err)
	}
	k := &descendantFinder{mark: g.id}
	for range 10 {
		if left := k.find(); len(left) > 0 {
			t.Fatalf("the processes %v still run", left)
		}
	}
}
