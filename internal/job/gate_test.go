package job

import (
	"bytes"
	"errors"
	"fmt"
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

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// prepareScript prepares a job that runs a script. It also returns a function that reads the
// script's output. A job inherits our standard streams, so the script redirects its output to a
// file.
func prepareScript(t *testing.T, script string) (*Job, func() string) {
	t.Helper()
	out := t.TempDir() + "/out"
	j, err := Prepare(Options{Argv: []string{"/bin/sh", "-c", "exec >" + out + " 2>&1; " + script}})
	if err != nil {
		t.Fatal(err)
	}
	return j, func() string {
		b, err := os.ReadFile(out)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		return string(b)
	}
}

func TestPreparedProcessBecomesTheCommand(t *testing.T) {
	t.Setenv("KEPT", "kept")
	t.Setenv("CHANGED", "before")
	t.Setenv("REMOVED", "before")
	// The list is that of ls, which inherits the file too. The shell closes its ends of the pipe while ls reads.
	j, out := prepareScript(t, `echo $$; echo "$KEPT $CHANGED ${REMOVED-none} $ADDED"; ls -l /proc/self/fd | grep -o "inherited-.*"`)
	if !running(j.PID()) {
		t.Fatal("no process waits at the gate after Prepare")
	}
	file, err := os.Create(t.TempDir() + "/inherited-file")
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	long := strings.Repeat("x", 100_000)
	if err := j.Open([]string{"CHANGED=a=b", "REMOVED", "ADDED=\xff", "LONG=" + long, "LONG2=" + long}, file); err != nil {
		t.Fatal(err)
	}
	if exit := j.Wait(); exit.Code != 0 {
		t.Errorf("got %+v, want the code 0", exit)
	}
	want := fmt.Sprintf("%d\nkept a=b none \xff\ninherited-file\n", j.PID())
	if got := out(); got != want {
		t.Errorf("got the output %q, want %q", got, want)
	}
}

func TestAbandonRunsNothing(t *testing.T) {
	j, out := prepareScript(t, "echo ran")
	j.Abandon()
	if running(j.PID()) || out() != "" {
		t.Errorf("got running %v, output %q; want false and no output", running(j.PID()), out())
	}
}

func TestCommandKilledBeforeStartNeverRuns(t *testing.T) {
	j, out := prepareScript(t, "echo ran")
	if err := syscall.Kill(j.PID(), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	select {
	case <-j.Done():
	case <-time.After(testTimeout):
		t.Fatalf("Done was not closed within %v", testTimeout)
	}
	if err := j.Open(nil, nil); StartCode(err) != CodeNotExecutable || out() != "" {
		t.Errorf("Open: got error %v, output %q; want an error with exit status %d and no output", err, out(), CodeNotExecutable)
	}
}

// While we wait for a lock, the process at the gate ignores SIGINT and SIGTERM. SIGTSTP may stop
// it, but Open continues it. The command gets all later signals.
func TestSignalsBeforeStartSpareTheCommand(t *testing.T) {
	testenv.Need(t, testenv.SystemCalls)
	j, out := prepareScript(t, "echo ran; exec sleep 1000")
	testwait.Until(t, "the process to wait at the gate", func() bool { return waitsAtGate(t, j.PID()) })
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGTSTP} {
		if err := syscall.Kill(j.PID(), s); err != nil {
			t.Fatal(err)
		}
	}
	if err := j.Open(nil, nil); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the command's output", func() bool { return out() == "ran\n" })
	if err := syscall.Kill(j.PID(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if exit := j.Wait(); exit.Code != 128+int(syscall.SIGTERM) {
		t.Errorf("got %+v, want the code %d", exit, 128+int(syscall.SIGTERM))
	}
}

// A signal that waits in Options.Signals when Open is called ends the command, and gives the
// usual exit status. Whether Open notices that, or only Wait, depends on the scheduler.
func TestSignalDuringTheStartEndsTheCommand(t *testing.T) {
	for _, s := range slices.Repeat([]syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGUSR1}, 3) {
		signals := make(chan os.Signal, 1)
		signals <- s
		j, err := Prepare(Options{Argv: []string{"true"}, Signals: signals})
		if err != nil {
			t.Fatal(err)
		}
		err = j.Open(nil, nil)
		code := j.Wait().Code
		if err != nil {
			code = StartCode(err)
		}
		if code != 128+int(s) {
			t.Errorf("after %v: got the status %d and the error %v, want %d", s, code, err, 128+int(s))
		}
	}
}

// waitsAtGate reports whether a thread of the process is in recvmsg(2). Only the code of the
// gate calls that.
func waitsAtGate(t *testing.T, pid int) bool {
	t.Helper()
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/syscall", pid))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, _ := os.ReadFile(f)
		if number, _, _ := strings.Cut(string(text), " "); number == strconv.Itoa(unix.SYS_RECVMSG) {
			return true
		}
	}
	return false
}

func TestProcessAtTheGateEndsWithItsParent(t *testing.T) {
	cmd := exec.Command(os.Args[0], "prepare", "sleep", "1000")
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var pid int
	if _, err := fmt.Fscan(out, &pid); err != nil {
		t.Fatal(err)
	}
	if !running(pid) {
		t.Fatal("no process waits at the gate after Prepare")
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	testwait.Until(t, "the end of the process at the gate", func() bool { return !running(pid) })
}

// prepare is the main function of a program that prepares a command, and never runs it.
func prepare(argv []string) int {
	j, err := Prepare(Options{Argv: argv})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return StartCode(err)
	}
	fmt.Println(j.PID())
	j.Wait()
	return 1
}

func TestWaitAllWaitsForDescendants(t *testing.T) {
	out := t.TempDir() + "/out"
	argv := Shell([]string{"(setsid sh -c 'sleep 0.3; echo last >>" + out + "' &) ; exit 3"})
	j, err := Prepare(Options{Argv: argv, WaitAll: true})
	if err != nil {
		t.Fatal(err)
	}
	if err := j.Open(nil, nil); err != nil {
		t.Fatal(err)
	}
	<-j.Ended()
	exit := j.Wait()
	if text, _ := os.ReadFile(out); exit.Code != 3 || string(text) != "last\n" {
		t.Errorf("got %+v, output %q; want the code 3 and the output of the last process", exit, text)
	}
}

// openSlowly is Open on a busy host. It calls meanwhile when the command runs, but before the supervisor
// has learned of that.
func openSlowly(t *testing.T, j *Job, meanwhile func(*sentinel)) {
	t.Helper()
	t.Cleanup(func() { j.Lost(); j.Wait() })
	j.opened <- struct{}{}
	var w *sentinel
	defer func() { j.running <- w }()
	defer j.gate.Close()
	if err := openGate(j.gate, nil, nil, func() { w = j.takeOver() }); err != nil {
		t.Fatal(err)
	}
	meanwhile(w)
}

// awaitReaped waits until the Job has reaped a child.
func awaitReaped(t *testing.T, pid int) {
	t.Helper()
	testwait.Until(t, "the Job to reap a child", func() bool { return syscall.Kill(pid, 0) == syscall.ESRCH })
}

func TestWaitAllPassesSignalsOnAfterAShortCommand(t *testing.T) {
	signals := make(chan os.Signal, 1)
	j, err := Prepare(Options{Argv: Shell([]string{"sleep 1000 &"}), WaitAll: true, Signals: signals})
	if err != nil {
		t.Fatal(err)
	}
	openSlowly(t, j, func(*sentinel) {
		awaitReaped(t, j.PID())
		testwait.Until(t, "the supervisor to handle the command's end", func() bool {
			select {
			case j.opened <- struct{}{}: // the supervisor is still idle
				return false
			default:
				return true
			}
		})
	})
	signals <- syscall.SIGTERM
	select {
	case <-j.Done():
	case <-time.After(testTimeout):
		t.Fatalf("the command's child still runs %v after SIGTERM", testTimeout)
	}
}

func TestRemainsCountsOnlyProcessesOfAKilledShell(t *testing.T) {
	dir := t.TempDir()
	for _, tc := range []struct {
		name, end string
		remains   int
	}{
		{"killed", "kill -9 $$", 1},
		{"exited", "exit 1", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			pidFile := dir + "/" + tc.name
			// The script also starts a process in another session, which must not count. $(...)
			// waits until that process has left our session.
			script := fmt.Sprintf("sleep 1000 & echo $! >'%s'; _=$(setsid sh -c 'sleep 1 >&- & echo'); %s", pidFile, tc.end)
			j, err := Start(Options{Argv: Shell([]string{script})})
			if err != nil {
				t.Fatal(err)
			}
			exit := j.Wait()
			var pid int
			text, _ := os.ReadFile(pidFile)
			if _, err := fmt.Sscan(string(text), &pid); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = syscall.Kill(pid, syscall.SIGKILL)
				_, _ = syscall.Wait4(pid, nil, 0, nil)
			}()
			if exit.Remains != tc.remains {
				t.Errorf("got %+v, want Remains to be %d", exit, tc.remains)
			}
		})
	}
}

func FuzzOpening(f *testing.F) {
	f.Add([]byte("0\x00A=b\x00\x00"))
	f.Add([]byte("ffff\x00\x00"))
	f.Add([]byte("\x00\x00"))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, text []byte) {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(pair[1])
		if len(text) > 32<<10 {
			text = text[:32<<10] // fits the socket's buffer
		}
		if len(text) > 0 {
			if _, err := unix.Write(pair[0], text); err != nil {
				t.Fatal(err)
			}
		}
		unix.Close(pair[0])
		_, changes, inherited, ok := readOpening(pair[1])
		if inherited != -1 {
			t.Errorf("got the descriptor %d, though none was sent", inherited)
		}
		if ok && !bytes.HasSuffix(text, []byte{0, 0}) {
			t.Errorf("%q was accepted without the empty field at its end", text)
		}
		changeEnviron(nil, changes)
	})
}
