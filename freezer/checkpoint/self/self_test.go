package self

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/internal/selfwire"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func touch(t *testing.T, path string) {
	t.Helper()
	if err := os.WriteFile(path, nil, 0o644); err != nil {
		t.Fatal(err)
	}
}

// checkListens fails the test if no process listens at the address.
func checkListens(t *testing.T, address string) {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Errorf("no process listens at %s: %v", address, err)
		return
	}
	conn.Close()
}

func TestProgramContinuesAfterItsCheckpoint(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, Options{}, 0, "app", "state.ckpt", "stay")
	checkListens(t, j.awaitLine(t, "begun")[1])
	touch(t, j.path("go"))
	checkListens(t, j.awaitLine(t, "false")[1])
	e := j.event(t)
	if e.Err != nil || e.PID != j.pid() || e.Root != j.pid() || e.UID != 0 || e.Path != j.path("state.ckpt") || e.Mode != Stay || e.Report == nil {
		t.Errorf("got the event %+v, want a success for process %d", e, j.pid())
	}
	st, err := os.Stat(j.path("state.ckpt"))
	if err != nil || st.Sys().(*syscall.Stat_t).Uid != 0 || st.Mode() != 0o600 {
		t.Errorf("got the file %+v, error %v; want one of root with mode 0600", st, err)
	}
	j.kill()
	// Restart the file three times. Outcome.Restart must be a different word each time.
	j.restart(t, checkpoint.Plan{File: j.path("state.ckpt")})
	first := j.awaitLine(t, "true")
	checkListens(t, first[1])
	if first[4] != fmt.Sprint(j.pid()) {
		t.Errorf("the restarted program printed %q, want the pid %d", first, j.pid())
	}
	words := map[string]bool{first[2]: true}
	for n := 2; n <= 3; n++ {
		j.restart(t, checkpoint.Plan{File: j.path("state.ckpt"), NewPIDs: true})
		j.await(t, "the next restarted program", func() bool { return strings.Count(j.out(), "true ") == n })
		words[j.awaitLine(t, "true")[2]] = true
	}
	if len(words) != 3 {
		t.Errorf("got the words %v for three restarts, want 3 different ones", words)
	}
}

func TestServerKillsTheProgramAfterExitMode(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, Options{Order: func() checkpoint.Order { return checkpoint.Order{Compress: true} }}, 0, "app", "state.ckpt", "exit")
	j.awaitLine(t, "begun")
	touch(t, j.path("go"))
	state, err := j.cmd.Process.Wait()
	if err != nil || state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Errorf("got the end %v, error %v; want a death by SIGKILL", state, err)
	}
	if e := j.event(t); e.Err != nil || e.Mode != Exit {
		t.Errorf("got the event %+v, want a success with the mode Exit", e)
	}
	if strings.Contains(j.out(), "false") {
		t.Errorf("the program ran on after its checkpoint:\n%s", j.out())
	}
	j.restart(t, checkpoint.Plan{File: j.path("state.ckpt")})
	checkListens(t, j.awaitLine(t, "true")[1])
}

// A process that is not part of the server's job is refused, and no file is written.
func TestProcessesOutsideTheJobAreRefused(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	idle := func(t *testing.T, uid uint32) *job {
		j := startRole(t, Options{}, uid, "app", "state.ckpt", "stay")
		j.awaitLine(t, "begun")
		return j
	}
	for _, c := range []struct {
		name string
		job  uint32
		uid  uint32
		file string
		want string
	}{
		{"root, outside the job", 0, 0, "x", "does not belong to a job that this server checkpoints: operation not permitted"},
		{"another user", 0, 65534, "x", "does not belong to a job that this server checkpoints: operation not permitted"},
		{"the same user, outside the job", 65534, 65534, "x", "does not belong to a job that this server checkpoints: operation not permitted"},
	} {
		t.Run(c.name, func(t *testing.T) {
			j := idle(t, c.job)
			out, err := j.command("asks", c.uid, c.file).CombinedOutput()
			if err != nil || !strings.Contains(string(out), c.want) {
				t.Errorf("got the answer %q, error %v; want %q", out, err, c.want)
			}
			if e := j.event(t); !errors.Is(e.Err, syscall.EPERM) || e.UID != int(c.uid) || e.Report != nil {
				t.Errorf("got the event %+v, want %v for user %d", e, syscall.EPERM, c.uid)
			}
			checkNoFiles(t, j)
		})
	}
}

// checkNoFiles fails the test if the job's directory has files of a checkpoint.
func checkNoFiles(t *testing.T, j *job) {
	t.Helper()
	all, err := os.ReadDir(j.dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range all {
		if n := e.Name(); n != "out" && n != "socket" && n != "go" {
			t.Errorf("got the file %s, want none of a checkpoint", n)
		}
	}
}

// The server ends connections of clients that send nothing, or that break the protocol.
func TestServerDropsInvalidClients(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	for _, c := range []struct {
		name  string
		lines []string
		want  error
		told  string
	}{
		{"sends nothing", nil, os.ErrDeadlineExceeded, "said \"failed"},
		{"keeps the connection open", []string{"ckpt PIPE /tmp/never"}, syscall.ETIMEDOUT, "then \"failed 110"},
		{"sends a second line", []string{"ckpt PIPE /tmp/never", "more"}, syscall.EINVAL, "then \"failed 22"},
		{"sends another protocol", []string{"GET / HTTP/1.1"}, syscall.EINVAL, "said \"failed 22"},
		{"relative path", []string{"ckpt PIPE never"}, syscall.EINVAL, "said \"failed 22"},
		{"path of a directory", []string{"ckpt PIPE /tmp/"}, syscall.EINVAL, "said \"failed 22"},
		{"descriptor that is not a pipe", []string{"ckpt 0 /tmp/never"}, syscall.EBADF, "said \"failed 9"},
		{"descriptor that is not open", []string{"ckpt 4000 /tmp/never"}, syscall.ENOENT, "said \"failed 2"},
		{"line that is too long", []string{"ckpt PIPE /" + strings.Repeat("x", selfwire.MaxLine)}, nil, "said \"failed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := Options{Patience: time.Hour}
			if os.IsTimeout(c.want) {
				o.Patience = time.Second
			}
			j := startRole(t, o, 0, "connects", c.lines...)
			e := j.event(t)
			if e.Err == nil || c.want != nil && !errors.Is(e.Err, c.want) {
				t.Errorf("got the event's error %v, want %v", e.Err, c.want)
			}
			j.await(t, c.told, func() bool { return strings.Contains(j.out(), c.told) })
			if fileExists("/tmp/never") {
				t.Error("the server has written /tmp/never")
			}
		})
	}
}

// When the server ends, it cancels its requests. The job runs on.
func TestServerEndCancelsAllRequests(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startServer(t, Options{Patience: time.Hour}, 0)
	l, err := Listen(j.path("second"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() {
		served <- Serve(ctx, l, Options{Patience: time.Hour, Root: func(pid int) int { return pid }, Done: func(e Event) { j.events <- e }})
	}()
	j.socket = j.path("second")
	j.start(t, "connects", 0, "ckpt PIPE /tmp/never")
	j.awaitLine(t, "said")
	cancel()
	if err := <-served; err != nil {
		t.Errorf("the server failed: %v", err)
	}
	if e := j.event(t); e.Err == nil {
		t.Error("the cancelled request has no error")
	}
	j.awaitLine(t, "then")
}

func TestCheckpointWithoutAServerFails(t *testing.T) {
	t.Setenv(SocketVariable, "")
	if _, err := Checkpoint(t.Context(), "x", Stay); !errors.Is(err, ErrNoServer) {
		t.Errorf("%s is not set: got error %v, want %v", SocketVariable, err, ErrNoServer)
	}
	t.Setenv(SocketVariable, filepath.Join(t.TempDir(), "none"))
	if _, err := Checkpoint(t.Context(), "x", Stay); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("missing socket: got error %v, want %v", err, syscall.ENOENT)
	}
	if _, err := Checkpoint(t.Context(), "x\ny", Stay); !errors.Is(err, syscall.EINVAL) {
		t.Errorf("newline in the path: got error %v, want %v", err, syscall.EINVAL)
	}
}

func TestCatchesReportsSignalHandlers(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	t.Parallel()
	j := &job{dir: t.TempDir()}
	for _, c := range []struct {
		name string
		cmd  *exec.Cmd
		want bool
	}{
		{"Go program with a handler", j.command("signals", uint32(os.Getuid())), true},
		{"Go program without one", j.command("unaware", uint32(os.Getuid())), false},
		{"shell with a trap", exec.Command("/bin/bash", "-c", "trap 'echo' 40; echo ready; read line"), true},
		{"shell without one", exec.Command("/bin/bash", "-c", "trap 'echo' 42; echo ready; read line"), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.cmd.SysProcAttr != nil {
				c.cmd.SysProcAttr.Credential = nil
			}
			in, err := c.cmd.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			defer in.Close()
			out, err := c.cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := c.cmd.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = c.cmd.Process.Kill()
				_ = c.cmd.Wait()
			}()
			if line, err := selfwire.ReadLine(selfwire.LineReader(out)); line != "ready" {
				t.Fatalf("got the line %q, error %v; want %q", line, err, "ready")
			}
			got, err := Catches(c.cmd.Process.Pid, SIGCKPT)
			if got != c.want || err != nil {
				t.Errorf("got %v, error %v; want %v", got, err, c.want)
			}
		})
	}
	if _, err := Catches(4194303, SIGCKPT); err == nil {
		t.Error("got no error for a missing process")
	}
}
