package workload

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// lifetime is how long a child sleeps if nobody kills it, in seconds. It is longer than any
// run.
const lifetime = "86400"

// freedTimeout is how long a client waits for a hold to end after it has killed the child. A fault
// may last five seconds. An election and the detection of a partition add to that.
const freedTimeout = 25 * time.Second

// holdForChild takes a lock for a child process. In half of the cases it kills the child without
// releasing the lock, so the cluster has to notice the death.
func (c *Client) holdForChild(ctx context.Context, a gen.Action) error {
	child := exec.Command("sleep", lifetime)
	if err := child.Start(); err != nil {
		return fmt.Errorf("start a process to hold a lock: %w", err)
	}
	// Each child gets a user of its own, so that its death is linked to one hold.
	c.newIdentity()
	note := history.Op{Process: c.process, Type: history.Info, F: history.Death, Locks: namesOf(a.Locks), Owner: c.user}
	kill := func() {
		c.env.Rec.Add(note)
		_ = child.Process.Kill()
		_ = child.Wait() // it was killed
	}
	o := c.options(c.env.lockNames(a.Locks))
	o.Try, o.PID, o.Autounlock = a.Try, child.Process.Pid, true
	var h *Hold
	var err error
	if c.env.Far != nil {
		h, err = c.lockOriginal(o)
	} else {
		h, err = c.acquire(o)
	}
	if h == nil {
		kill()
		return err
	}
	_ = ctxtime.Sleep(ctx, a.Hold)
	if a.Roll < 0.5 {
		c.release(h)
		kill()
		return nil
	}
	kill()
	if h.locker == nil {
		return c.awaitFreed(child.Process.Pid, h, a.Roll >= 0.75)
	}
	if a.Roll >= 0.75 {
		// A new process with the same pid must not keep the hold alive.
		defer c.env.reusePID(child.Process.Pid)()
	}
	ended := make(chan struct{})
	go func() { h.lossWatch.Wait(); close(ended) }()
	select {
	case <-ended:
	case <-time.After(freedTimeout):
		// If the hold still exists at the end of the run, a check reports it.
	}
	// Close does not release the hold, because the hold was taken for the child's pid.
	_ = h.locker.Close()
	<-ended
	return nil
}

const (
	// reuseTime is how long a new process keeps the pid of a dead child. During that time
	// pidstatd reports the child as alive, because the leader's question contains only the pid.
	reuseTime = time.Second

	pollEvery = 250 * time.Millisecond
)

// awaitFreed waits until the hold of a dead child has ended. It polls, because IPC::Locker's
// protocol does not report the loss of a lock. If reused is set, a new process first takes the
// child's pid for reuseTime.
func (c *Client) awaitFreed(pid int, h *Hold, reused bool) error {
	if reused {
		end := c.env.reusePID(pid)
		time.Sleep(reuseTime)
		end()
	}
	user, locks := c.user, h.locks
	for end := time.Now().Add(freedTimeout); time.Now().Before(end); time.Sleep(pollEvery) {
		// If the hold never ends, a check reports it at the end of the run.
		if owner, err := c.wireRead(locks[0], h.proto); err == nil && owner != user {
			return nil
		}
	}
	if _, err := os.Stat(fmt.Sprint("/proc/", pid)); err == nil {
		// Another process or thread has taken the pid meanwhile. So pidstatd cannot know that the
		// child is dead, and the janitor has to end the hold.
		c.env.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: history.Reuse, Owner: user, Value: strconv.Itoa(pid)})
		c.env.Abandon(user)
	}
	return nil
}

// lastPIDFile has the pid that the kernel gave out last in this pid namespace; see
// proc_sys_kernel(5). The next process gets the next free pid. The run has its own pid namespace,
// so a write does not affect the host.
const lastPIDFile = "/proc/sys/kernel/ns_last_pid"

// reuseTries limits the attempts to get a certain pid, since another new process may get it
// first.
const reuseTries = 20

// reusePID tries to start a process with the pid of one that has ended. The returned function
// ends the new process, if there is one.
func (e *Env) reusePID(pid int) (end func()) {
	e.pidMu.Lock()
	defer e.pidMu.Unlock()
	if b, err := os.ReadFile(lastPIDFile); err == nil {
		// Restore the old value afterwards. Otherwise new processes would soon get the pids of
		// other dead children.
		defer os.WriteFile(lastPIDFile, bytes.TrimSpace(b), 0o644)
	}
	for range reuseTries {
		if os.WriteFile(lastPIDFile, []byte(strconv.Itoa(pid-1)), 0o644) != nil {
			break
		}
		cmd := exec.Command("sleep", lifetime)
		if cmd.Start() != nil {
			break
		}
		end := func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait() // it was killed
		}
		if cmd.Process.Pid == pid {
			e.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: history.Reuse, Value: strconv.Itoa(pid)})
			return end
		}
		end()
	}
	return func() {}
}
