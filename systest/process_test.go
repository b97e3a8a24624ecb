package systest

import (
	"encoding/hex"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/systest/farm"
)

// process is a process that only sleeps, and may hold locks.
type process struct {
	*exec.Cmd
	id   pidprobe.Process
	host string // host name that its LOCK gives
	// boot is the boot id in the process's LOCK. If boot is set, every node in this pid namespace
	// can watch the process. Otherwise the host name decides which node watches the process.
	boot string
	// unwatched turns autounlock off in the LOCK, so that no node watches the process.
	unwatched bool
}

// sleeper starts a process on the host of a node. The process ends with the test.
func sleeper(t *testing.T, at *farm.Node) *process {
	t.Helper()
	p, err := startSleeper(at)
	must(t, err)
	t.Cleanup(p.kill)
	return p
}

func startSleeper(at *farm.Node) (*process, error) {
	c := exec.Command("sleep", "1000")
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := at.Within(c.Start); err != nil {
		return nil, err
	}
	return identify(c, at)
}

func identify(c *exec.Cmd, at *farm.Node) (*process, error) {
	id, err := pidprobe.Lookup(int32(c.Process.Pid))
	if err != nil {
		_ = c.Process.Kill()
		_ = c.Wait()
		return nil, err
	}
	p := &process{Cmd: c, id: id, host: at.Hostname()}
	if !at.Named() {
		p.boot = pidprobe.Here()
	}
	return p, nil
}

// kill ends the process with SIGKILL and reaps it. It may be called again.
func (p *process) kill() {
	_ = p.Process.Kill()
	_ = p.Wait() // the error only says that it was killed
}

// lock returns the LOCK request of the process, for a client of proto 2.
func (p *process) lock(user, lock string, block int, id int) string {
	autounlock := 1
	if p.unwatched {
		autounlock = 0
	}
	return fmt.Sprintf("user %s\nlocks %s\nblock %d\ntimeout 0\nautounlock %d\npid %d\nhostname %s\nstart %d\nboot %s\nrequest %s\nLOCK\n\n",
		user, lock, block, autounlock, p.id.PID, p.host, p.id.Start, p.boot, hex.EncodeToString([]byte(fmt.Sprintf("%016d", id))))
}

// hold takes a free lock for the process, and then closes the connection.
func (p *process) hold(t *testing.T, addr, user, lock string) {
	t.Helper()
	w := hello(t, addr)
	must(t, w.send("%s", p.lock(user, lock, 0, 0)))
	must(t, w.grant(user, grantTime))
	must(t, w.Close())
}

// queued connects a client that waits for a lock. The parameter owner is the user that holds
// the lock.
func queued(t *testing.T, addr, user, lock, owner string) *wire {
	t.Helper()
	w := hello(t, addr)
	must(t, w.send("user %s\nlocks %s\nblock 1\ntimeout 0\nLOCK\n\n", user, lock))
	if got, _, err := w.waiting(2, grantTime); err != nil || got != owner {
		t.Fatalf("%s waits behind %q, %v; want behind %s", user, got, err, owner)
	}
	return w
}

// silent fails if the server has sent anything to the client.
func (w *wire) silent(t *testing.T, who string) {
	t.Helper()
	must(t, w.SetReadDeadline(time.Now().Add(time.Millisecond)))
	if line, err := w.r.ReadString('\n'); line != "" || !isTimeout(err) {
		t.Fatalf("%s got %q, %v; want nothing", who, line, err)
	}
}

func isTimeout(err error) bool {
	n, ok := err.(interface{ Timeout() bool })
	return ok && n.Timeout()
}

// tryLock requests a lock without waiting, and returns its owner.
func tryLock(addr, user, lock string) (owner string, err error) {
	w, err := dial(addr)
	if err != nil {
		return "", err
	}
	defer w.Close()
	if err := w.send("user %s\nlocks %s\nblock 0\ntimeout 0\nLOCK\n\nEOF\n\n", user, lock); err != nil {
		return "", err
	}
	b, err := w.status(grantTime)
	if err == nil && b.fault != "" {
		err = fmt.Errorf("LOCK: got the error %q", b.lines)
	}
	return b.owner, err
}

// heldBy fails unless owner has the lock.
func heldBy(t *testing.T, addr, lock, owner string) {
	t.Helper()
	if got, err := tryLock(addr, "stranger", lock); err != nil || got != owner {
		t.Fatalf("%s is held by %q, %v; want %s", lock, got, err, owner)
	}
}

// command is a running lockersh.
type command struct {
	*process
	stdin io.Closer
	log   strings.Builder
}

// drain is how long to wait for a program's output after its end.
const drain = 10 * time.Second

// startLockersh runs a command under a lock, on the host of a node.
func startLockersh(t *testing.T, at *farm.Node, lock string, args ...string) *command {
	t.Helper()
	c := exec.Command(lockersh, append([]string{"--dhost", at.Host, "--port", fmt.Sprint(at.Port), "--lock", lock, "--"}, args...)...)
	c.Env = farm.Environ()
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	c.WaitDelay = drain // a command that outlives lockersh may keep our pipes open
	sh := &command{process: &process{Cmd: c}}
	c.Stdout, c.Stderr = &sh.log, &sh.log
	var err error
	sh.stdin, err = c.StdinPipe()
	must(t, err)
	must(t, at.Within(c.Start))
	t.Cleanup(sh.kill)
	return sh
}

// awaitLock waits until lockersh has its lock. It returns the owner's name and the pid of the
// holder.
func (c *command) awaitLock(t *testing.T, at *farm.Node, lock string) (owner string, pid int) {
	t.Helper()
	testwait.Within(t, grantTime, "lockersh to get its lock", func() error {
		text, err := ask(at.Client(), "LOCK_LIST", grantTime)
		if err != nil {
			return err
		}
		for line := range strings.Lines(text) {
			if f := strings.Fields(line); len(f) == 3 && f[0] == "lock" && f[1] == lock {
				owner = f[2]
				return nil
			}
		}
		return fmt.Errorf("%s is not held", lock)
	})
	parts := strings.Split(owner, "_") // host, pid, user
	pid, err := strconv.Atoi(parts[max(0, len(parts)-2)])
	if err != nil {
		t.Fatalf("the owner %q has no pid in it", owner)
	}
	return owner, pid
}

// finish closes the standard input of the command, which must end then. lockersh must end
// without an error or any output.
func (c *command) finish(t *testing.T) {
	t.Helper()
	must(t, c.stdin.Close())
	if err := c.Wait(); err != nil || c.log.Len() > 0 {
		t.Fatalf("lockersh ended with %v and the output %q, want no error and no output", err, c.log.String())
	}
}
