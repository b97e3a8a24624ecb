package holders

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// stopWait is how long a process and its descendants may take to stop.
const stopWait = 5 * time.Second

// isAlive says whether a process exists and is not a zombie.
func isAlive(pid int) bool {
	stat, err := procfs.Read(pid)
	return err == nil && !stat.Ended()
}

// isStill says whether no thread of a process runs or can be woken by an event.
func isStill(pid int) bool {
	threads, err := procfs.Of(pid).Threads()
	if err != nil {
		return procfs.Gone(err)
	}
	for _, thread := range threads {
		stat, err := thread.Stat()
		if !procfs.Gone(err) && (err != nil || !strings.ContainsRune("TDZX", rune(stat.State))) {
			return false
		}
	}
	return true
}

// family returns a lock client and all its descendants, parents before children. It is empty once
// the client has ended.
func (c *client) family() []*os.Process {
	if c.hasEnded() {
		return nil
	}
	all := []*os.Process{c.cmd.Process}
	for pid := range procfs.Below(c.cmd.Process.Pid) {
		p, _ := os.FindProcess(pid) // it cannot fail on Unix
		all = append(all, p)
	}
	return all
}

// stop stops a lock client and all its descendants. The lock client is stopped first, so that it
// cannot react to the stop of its command. stop writes each pid to the list before it sends the
// signal, and returns when no thread of these processes runs any more.
func (c *client) stop(list io.Writer) error {
	sent := map[int]bool{}
	for end := time.Now().Add(stopWait); time.Now().Before(end); time.Sleep(time.Millisecond) {
		moving := false
		for _, p := range c.family() {
			if !sent[p.Pid] {
				_, err := fmt.Fprintln(list, p.Pid)
				if err == nil {
					err = p.Signal(syscall.SIGSTOP)
				}
				if err != nil && !errors.Is(err, os.ErrProcessDone) {
					return fmt.Errorf("stop process %d: %w", p.Pid, err)
				}
				sent[p.Pid], moving = true, true // look again: the process may have forked before it stopped
			}
			moving = moving || !isStill(p.Pid)
		}
		if !moving {
			return nil
		}
	}
	return fmt.Errorf("process %d and its children did not stop within %v", c.cmd.Process.Pid, stopWait)
}

// pause stops a lock client and all its descendants, calls meanwhile, and lets them continue.
func (c *client) pause(meanwhile func()) error {
	// A shell sends SIGCONT when its input ends. So no process stays stopped, even if this one is killed.
	shell := exec.Command("/bin/sh", "-c", `while read -r pid; do all="$pid $all"; done; kill -CONT $all`)
	shell.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stopped, err := shell.StdinPipe()
	if err == nil {
		err = shell.Start()
	}
	if err != nil {
		return err
	}
	err = c.stop(stopped)
	if err == nil {
		meanwhile()
	}
	// The shell continues children first, so that no lock client sees its command stopped.
	_ = stopped.Close()
	_ = shell.Wait() // it fails if a process has ended
	return err
}

// kill sends SIGKILL to each process. It ignores processes that have ended.
func kill(all []*os.Process) {
	for _, p := range all {
		_ = p.Kill()
	}
}
