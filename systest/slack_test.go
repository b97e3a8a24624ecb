package systest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

// A process gets the timer slack of the thread that starts it.
func TestNoJobOrHookCanInheritATimerSlack(t *testing.T) {
	t.Parallel()
	testenv.NeedRoot(t, "it reads the timer slack of other processes")
	slackOf := func(thread string) string {
		text, err := os.ReadFile("/proc/" + thread + "/timerslack_ns")
		if err != nil {
			t.Skipf("the kernel does not show a timer slack: %v", err)
		}
		return strings.TrimSpace(string(text))
	}
	run := must1(os.MkdirTemp("/dev/shm", "lockerd-"))(t)
	t.Cleanup(func() { os.RemoveAll(run) })
	usual, plain := slackOf("self"), "1000000"
	for _, c := range []struct {
		args []string
		want string
	}{
		{nil, plain},
		{[]string{"--power-off-command", "/bin/false"}, usual},
		{[]string{"--executors", "procs"}, usual},
	} {
		f := start(t, farm.Options{Args: c.args, Run: run})
		threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*", f.Nodes[0].PID()))
		if err != nil || len(threads) < 2 {
			t.Fatalf("got the threads %v, %v", threads, err)
		}
		for _, thread := range threads {
			if got := slackOf(filepath.Base(thread)); got != c.want {
				t.Errorf("%v: %s has the slack %s, want %s", c.args, thread, got, c.want)
			}
		}
	}
}
