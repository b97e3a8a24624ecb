package job

import (
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// startWatched runs a script, in which $1 is this test binary, and watches it with a Foreign. It waits until
// so many members have printed their pids. The script's processes are not our children, so we cannot reap them.
func startWatched(t *testing.T, script string, members int) (*Foreign, *watched) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	g := &watched{id: newID(), pids: make(map[string]int)}
	// The outer shell reaps the script's shell.
	g.Cmd = exec.Command("sh", "-c", `sh -c "$@" & echo pid $!; wait; :`, "sh", script, "sh", os.Args[0])
	g.Env = append(os.Environ(), Mark(g.id))
	g.Stdout, g.Stderr = w, os.Stderr
	if err := g.Start(); err != nil {
		t.Fatal(err)
	}
	_ = w.Close()
	t.Cleanup(func() {
		for _, pid := range g.pids {
			if running(pid) {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		_ = g.Wait()
	})
	g.out = readLines(t, r)
	for range members + 1 {
		name, number, _ := strings.Cut(g.out.next(), " ")
		if g.pids[name], err = strconv.Atoi(number); err != nil {
			t.Fatal(err)
		}
	}
	f, err := Watch(g.pids["pid"], g.id)
	if err != nil {
		t.Fatal(err)
	}
	return f, g
}

// family is a script that starts two processes, and then becomes the command. "marked" can be
// found only by its mark, and "child" only by descent.
const family = `setsid -f "$1" member marked closefiles
env -i "$1" member child closefiles &
exec "$1" member command`

func TestEndStopsAllProcessesOfAWatchedCommand(t *testing.T) {
	ignores := family + " ignoreterm"
	for _, tc := range []struct {
		name, script string
		grace, least time.Duration
	}{
		{"ends on SIGTERM", family, testTimeout, 0},
		{"no grace", ignores, 0, 0},
		{"ignores SIGTERM", ignores, 300 * time.Millisecond, 300 * time.Millisecond},
		{"child ignores SIGTERM", strings.Replace(family, "member child closefiles", "member child closefiles ignoreterm", 1), 300 * time.Millisecond, 300 * time.Millisecond},
		{"stopped", `"$1" member stopped & kill -STOP $!; kill -CONT $!; ` + family, testTimeout, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			members := 3 + strings.Count(tc.script, "member stopped")
			f, g := startWatched(t, tc.script, members)
			if pid := g.pids["stopped"]; pid != 0 {
				if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
					t.Fatal(err)
				}
			}
			other := exec.Command("sleep", "1000")
			other.Env = append(os.Environ(), markName+"="+g.id+"0")
			if err := other.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = other.Process.Kill()
				_ = other.Wait()
			}()
			ended, all := f.Ended(), f.AllEnded()
			began := time.Now()
			left := f.End(syscall.SIGTERM, tc.grace)
			for left > 0 && time.Since(began) < testTimeout/2 { // killed processes need some time to exit
				left = f.End(syscall.SIGKILL, 0)
			}
			if left != 0 || len(g.living()) > 0 {
				t.Errorf("End returned %d, and %v still run; want 0 and none", left, g.living())
			}
			if took := time.Since(began); took < tc.least || took > tc.least+testTimeout/2 {
				t.Errorf("End returned after %v, want %v to %v", took, tc.least, tc.least+testTimeout/2)
			}
			for name, c := range map[string]<-chan struct{}{"Ended": ended, "AllEnded": all} {
				select {
				case <-c:
				case <-time.After(testTimeout):
					t.Errorf("the channel of %s is not closed", name)
				}
			}
			if !running(other.Process.Pid) {
				t.Error("End killed a process of another job")
			}
		})
	}
}

// Ended is closed when the command ends. AllEnded is closed when its last descendant ends, even
// if only the mark leads to that process.
func TestAllEndedWaitsForTheLastProcess(t *testing.T) {
	f, g := startWatched(t, family, 3)
	ended, all := f.Ended(), f.AllEnded()
	kill := func(name string) {
		t.Helper()
		if err := syscall.Kill(g.pids[name], syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		testwait.Until(t, "the end of "+name, func() bool { return !slices.Contains(g.living(), name) })
	}
	// Kill the child first: it can be found only while the command lives.
	kill("child")
	select {
	case <-ended:
		t.Fatal("Ended was closed while the command still ran")
	default:
	}
	kill("command")
	<-ended
	select {
	case <-all:
		t.Fatal("AllEnded was closed while a process still ran")
	case <-time.After(10 * killInterval): // AllEnded must stay open for this time
	}
	kill("marked")
	select {
	case <-all:
	case <-time.After(testTimeout):
		t.Fatalf("AllEnded was not closed within %v after the last process had ended", testTimeout)
	}
}

func TestWatchingADeadProcessFails(t *testing.T) {
	c := exec.Command("true")
	if err := c.Run(); err != nil {
		t.Fatal(err)
	}
	if f, err := Watch(c.Process.Pid, newID()); err == nil {
		t.Errorf("got %+v, want an error", f)
	}
}

// Send returns when the receiver acknowledges the message. It fails if the receiver closes its
// socket before that.
func TestSendWaitsForTheReceiver(t *testing.T) {
	for _, ack := range []bool{true, false} {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		sent := make(chan error, 1)
		go func() { sent <- Send(os.NewFile(uintptr(pair[0]), "ours"), []byte("text"), os.Stdin) }()
		text, file, err := Receive(pair[1], 100)
		if err != nil || string(text) != "text" || file == nil {
			t.Fatalf("got the text %q, file %v, error %v; want %q and a file", text, file, err, "text")
		}
		_ = file.Close()
		select {
		case err := <-sent:
			t.Errorf("Send returned before the acknowledgement, with error %v", err)
			sent <- err
		case <-time.After(50 * time.Millisecond): // Send must not return in this time
		}
		if ack {
			Acknowledge(pair[1])
		} else {
			_ = unix.Close(pair[1])
		}
		if err := <-sent; (err == nil) != ack {
			t.Errorf("with acknowledgement %v: Send returned error %v", ack, err)
		}
	}
}

func TestNestedJobsKeepAllMarks(t *testing.T) {
	t.Setenv(markName, "")
	if got := Mark("a"); got != markName+"=a" {
		t.Errorf("not nested: got %q, want the mark a", got)
	}
	t.Setenv(markName, "outer,inner")
	if got := Mark("a"); got != markName+"=outer,inner,a" {
		t.Errorf("nested: got %q, want the marks outer, inner, a", got)
	}
	c := exec.Command("sleep", "1000")
	c.Env = append(os.Environ(), Mark("a"))
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = c.Process.Kill()
		_ = c.Wait()
	}()
	testwait.Until(t, "the command's environment to have the mark", func() bool { return (&descendantFinder{mark: "a"}).hasMark(c.Process.Pid) })
	for mark, want := range map[string]bool{"outer": true, "inner": true, "a": true, "oute": false, "outer,inner": false, "": false} {
		if got := (&descendantFinder{mark: mark}).hasMark(c.Process.Pid); got != want {
			t.Errorf("marked with %q: got %v, want %v", mark, got, want)
		}
	}
}
