package main

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/pidprobe"
)

// remote stands for another host. It is a network namespace that a veth pair connects to ours.
type remote struct {
	t     *testing.T
	netns string // its name
	addr  string
}

func newRemote(t *testing.T) *remote {
	t.Helper()
	testenv.NeedRoot(t, "only root can create a network namespace")
	// A random id makes it unlikely that another remote, even in another process, has the same
	// names or addresses. The pid would not do: with testns, it is the same in every run.
	id := rand.Int32()
	r := &remote{t: t, netns: fmt.Sprintf("pidwatch-%d", id), addr: fmt.Sprintf("198.%d.%d.%d", 18+id>>14&1, id>>6&255, id<<2&255|2)}
	ourAddr := fmt.Sprintf("198.%d.%d.%d", 18+id>>14&1, id>>6&255, id<<2&255|1)
	ourLink, itsLink := fmt.Sprintf("pw%dn", id), fmt.Sprintf("pw%df", id)
	r.ip("netns", "add", r.netns)
	t.Cleanup(func() { r.ip("netns", "del", r.netns) })
	r.ip("link", "add", ourLink, "type", "veth", "peer", "name", itsLink, "netns", r.netns)
	r.ip("addr", "add", ourAddr+"/30", "dev", ourLink)
	t.Cleanup(func() { r.ip("link", "del", ourLink) }) // deleting the namespace removes the link too, but with a delay
	r.ip("link", "set", ourLink, "up")
	r.ip("-n", r.netns, "addr", "add", r.addr+"/30", "dev", itsLink)
	r.ip("-n", r.netns, "link", "set", itsLink, "up")
	r.ip("-n", r.netns, "link", "set", "lo", "up")
	return r
}

func (r *remote) ip(args ...string) {
	r.t.Helper()
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		r.t.Fatalf("ip %v: %v %s", args, err, out)
	}
}

// pidstatd starts a pidstatd on the remote host.
func (r *remote) pidstatd() *exec.Cmd {
	r.t.Helper()
	cmd, _ := r.serve("pidstatd")
	return cmd
}

// serve starts one of the servers of serveAs on the remote host. It returns the process, and a
// reader of its further output.
func (r *remote) serve(kind string) (*exec.Cmd, *bufio.Reader) {
	r.t.Helper()
	cmd := r.command(os.Args[0])
	cmd.Env = append(os.Environ(), "PIDWATCH_TEST_MAIN="+kind, "PIDWATCH_TEST_ADDRESS="+r.addr)
	out, err := cmd.StdoutPipe()
	if err != nil {
		r.t.Fatal(err)
	}
	return cmd, r.start(cmd, out, "serving\n")
}

// command returns a command that runs a program on the remote host.
func (r *remote) command(args ...string) *exec.Cmd {
	return exec.Command("ip", append([]string{"netns", "exec", r.netns}, args...)...)
}

// start starts a program and reads its output from the parameter out until a line contains the
// given text. It returns a reader of the output after that line.
func (r *remote) start(cmd *exec.Cmd, out io.Reader, text string) *bufio.Reader {
	r.t.Helper()
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { end(cmd) })
	in := bufio.NewReader(out)
	for said := ""; ; {
		line, err := in.ReadString('\n')
		said += line
		if err != nil {
			r.t.Fatalf("%v printed %q, %v; want a line with %q", cmd.Args, said, err, text)
		}
		if strings.Contains(line, text) {
			return in
		}
	}
}

// reactionTimes starts n commands that each watch a remote process, and then ends the watched
// processes one by one. It logs how long each command still ran after its process had ended,
// the shortest time first.
func (r *remote) reactionTimes(n int) {
	r.t.Helper()
	watched, cmds := make([]*exec.Cmd, n), make([]*exec.Cmd, n)
	for i := range n {
		watched[i] = startSleep(r.t)
		cmds[i] = command(r.t, "--host", r.addr, "--pid", pidOf(watched[i]), "echo up; exec sleep 9999999")
		startAndReadLine(r.t, cmds[i])
	}
	took := make([]time.Duration, n)
	for i, cmd := range cmds {
		// pidwatch asks at regular times. Each process should end at a different moment
		// between two questions.
		time.Sleep(110 * time.Millisecond)
		if v := pidprobe.Check(pidprobe.Process{PID: int32(cmd.Process.Pid)}); v != pidprobe.Alive {
			r.t.Fatalf("command %d is %v before its process has ended, want %v", i, v, pidprobe.Alive)
		}
		began := time.Now()
		end(watched[i])
		r.wait(cmd)
		took[i] = time.Since(began)
		if got := status(cmd); got != 129 {
			r.t.Errorf("command %d: exit %d after %v, want 129", i, got, took[i])
		}
	}
	slices.Sort(took)
	r.t.Logf("the times from the end of each process to the end of its command: %v", took)
}

// wait waits for a command, and kills it after 20 s.
func (r *remote) wait(cmd *exec.Cmd) {
	r.t.Helper()
	late := time.AfterFunc(20*time.Second, func() { _ = cmd.Process.Kill() })
	defer late.Stop()
	_ = cmd.Wait()
}

// A network namespace has no pids of its own. So the remote host also knows the processes that
// the test starts here.
func TestRemoteDeathEndsTheCommand(t *testing.T) {
	for name, serve := range map[string]func(r *remote){
		"pidstatd": func(r *remote) {
			cmd := r.command(testenv.Program(t, "pidstatd"), "--nofork")
			out, err := cmd.StderrPipe()
			if err != nil {
				t.Fatal(err)
			}
			r.start(cmd, out, "serving on")
		},
		"lockerd": func(r *remote) {
			cmd := r.command(testenv.Program(t, "lockerd"), "--host", r.addr, "--plaintext", "any", "--port", "0", "--gossip", "off", "--http", "off",
				"--peer", "127.0.0.1:0", "--data-dir", t.TempDir(), "--name", "n1", "--pidstat-port", "1752", "--admin", "off")
			out, err := cmd.StderrPipe()
			if err != nil {
				t.Fatal(err)
			}
			in := r.start(cmd, out, "pidstat="+r.addr+":1752")
			go func() { _, _ = io.Copy(io.Discard, in) }()
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRemote(t)
			serve(r)
			r.reactionTimes(9)
		})
	}
}

// IPC::Locker's pidstatd only answers questions and sends no notices of deaths. So pidwatch
// has to poll.
func TestRemoteDeathIsFoundWithOldPidstatd(t *testing.T) {
	r := newRemote(t)
	r.serve("old pidstatd")
	r.reactionTimes(4)
}

func TestRemoteDeathIsFoundWhenNoticesAreLost(t *testing.T) {
	r := newRemote(t)
	_, out := r.serve("pidstatd without pushes")
	const commands = 4
	r.reactionTimes(commands)
	for range commands {
		if line, err := out.ReadString('\n'); !strings.HasPrefix(line, "lost UNKN ") {
			t.Fatalf("got %q, %v; want a lost notice for each process", line, err)
		}
	}
}

// A new pidstatd does not know which clients wait for a notice.
func TestRemoteDeathIsFoundAfterPidstatdRestart(t *testing.T) {
	for _, kind := range []string{"pidstatd", "old pidstatd"} {
		t.Run("as "+kind, func(t *testing.T) {
			r := newRemote(t)
			first := r.pidstatd()
			p := startSleep(t)
			cmd := command(t, "--host", r.addr, "--pid", pidOf(p), "echo up; exec sleep 9999999")
			startAndReadLine(t, cmd)
			time.Sleep(300 * time.Millisecond) // by then the first pidstatd has promised a notice
			end(first)
			r.serve(kind)
			end(p)
			r.wait(cmd)
			if got := status(cmd); got != 129 {
				t.Errorf("exit %d, want 129", got)
			}
		})
	}
}

// Without an answer from the remote host, the process may still run. So the command runs on.
func TestCommandRunsWhileRemoteHostIsSilent(t *testing.T) {
	r := newRemote(t)
	p := startSleep(t)
	first := r.pidstatd()
	cmd := command(t, "--host", r.addr, "--pid", pidOf(p), "echo up; exec sleep 9999999")
	startAndReadLine(t, cmd)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	end(first)
	end(p)
	select {
	case <-ended:
		t.Fatalf("the command ended with %d while the remote host did not answer; want it to run on", status(cmd))
	case <-time.After(2500 * time.Millisecond): // enough for two questions
	}
	r.pidstatd()
	select {
	case <-ended:
		if got := status(cmd); got != 129 {
			t.Errorf("exit %d, want 129", got)
		}
	case <-time.After(time.Minute):
		t.Error("the command still runs a minute after the remote host answers again")
	}
}
