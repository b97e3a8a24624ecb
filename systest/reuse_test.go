package systest

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// TestReusedPIDIsAnotherProcess: a holder dies, and another process gets its pid at once. This
// process must not keep the first one's lock. It must also not lose its own lock when the first
// one's death is reported late or twice.
func TestReusedPIDIsAnotherProcess(t *testing.T) {
	for _, c := range []struct {
		name string
		// away stops or kills the node before the pid is reused, and back undoes that.
		away, back func(t *testing.T, f *farm.Farm)
	}{
		{"while the node watches", nil, nil},
		{
			"while the node is stopped",
			func(t *testing.T, f *farm.Farm) { must(t, f.Nodes[0].Signal(syscall.SIGSTOP)) },
			func(t *testing.T, f *farm.Farm) { must(t, f.Nodes[0].Signal(syscall.SIGCONT)) },
		},
		{
			"while the node is down",
			func(_ *testing.T, f *farm.Farm) { f.Nodes[0].Kill() },
			func(t *testing.T, f *farm.Farm) { restart(t, f) },
		},
	} {
		t.Run(strings.ReplaceAll(c.name, " ", "_"), func(t *testing.T) {
			t.Parallel()
			if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS) {
				return
			}
			ownProc(t)
			f := start(t, farm.Options{})
			n := f.Nodes[0]
			at := n.Client()

			sh := startLockersh(t, n, "one", "sleep", "1000")
			owner, first := sh.awaitLock(t, n, "one")
			second := connect(t, at)
			waiter := queued(t, at, "next", "one", owner)
			if c.away != nil {
				c.away(t, f)
			}
			must(t, sh.Process.Kill())
			must(t, syscall.Kill(first, syscall.SIGKILL)) // the holder may be the command, and not lockersh
			sh.kill()
			if first != sh.Process.Pid {
				// The command is our child now, so reap it.
				testwait.Within(t, grantTime, "the command to end", func() error {
					got, err := syscall.Wait4(first, nil, syscall.WNOHANG, nil)
					if err == syscall.ECHILD {
						return nil // lockersh has reaped it
					}
					if err == nil && got != first {
						err = errors.New("the command still runs")
					}
					return err
				})
			}
			other := startWithPID(t, n, first)
			if c.name == "while the node is down" {
				// After its restart, the node can distinguish the two processes only by the
				// start time of the first one.
				c.back(t, f)
				second, waiter = connect(t, at), hello(t, at)
				must(t, waiter.send("user next\nlocks one\nblock 1\nLOCK\n\n"))
			}
			must(t, second.send("proto 2\n%s", other.lock("second", "two", 0, 2)))
			if c.name == "while the node is stopped" {
				c.back(t, f)
			}
			must(t, waiter.grant("next", grantTime))
			if _, err := second.lines(1, grantTime); err != nil {
				t.Fatal(err)
			}
			must(t, second.grant("second", grantTime))

			// Report the first process's death again, as old clients and other nodes may do.
			if _, err := ask(at, fmt.Sprintf("DEAD_PID %s %d", n.Hostname(), first), grantTime); err != nil {
				t.Fatal(err)
			}
			heldBy(t, at, "two", "second")
			n.Kill()
			restart(t, f)
			heldBy(t, at, "two", "second")

			waiter = queued(t, at, "third", "two", "second")
			waiter.silent(t, "third")
			other.kill()
			must(t, waiter.grant("third", grantTime))
		})
	}
}

func restart(t *testing.T, f *farm.Farm) {
	t.Helper()
	must(t, f.Nodes[0].Start())
	ready(t, f)
}

// startWithPID starts a process with a pid that another process had before. This needs root,
// and a pid namespace for the test alone: elsewhere, another process could take the pid first.
func startWithPID(t *testing.T, at *farm.Node, pid int) *process {
	t.Helper()
	// Start times have a resolution of 10 ms, and only they distinguish the two processes.
	time.Sleep(20 * time.Millisecond)
	for range 50 {
		must(t, os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(fmt.Sprint(pid-1)), 0o644))
		p := sleeper(t, at)
		if p.Process.Pid == pid {
			return p
		}
		p.kill()
	}
	t.Fatalf("%s %d", pidTaken, pid)
	return nil
}
