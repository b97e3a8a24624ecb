package testhost

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// Tests that use hosts also start processes with a Pdeathsig, from whichever thread runs them.
func TestSpentThreadsKillNoEarlierChild(t *testing.T) {
	for range 50 {
		cat := exec.Command("cat")
		cat.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		input, err := cat.StdinPipe()
		if err == nil {
			err = cat.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		var thread int
		_ = spendThread(func() error {
			thread = unix.Gettid()
			return nil
		})
		testwait.Until(t, "the thread to end", func() bool {
			_, err := os.Stat(fmt.Sprintf("/proc/self/task/%d", thread))
			return errors.Is(err, fs.ErrNotExist)
		})
		err = errors.Join(input.Close(), cat.Wait())
		if err != nil {
			t.Fatalf("the child has not lived until the end of its input: %v", err)
		}
	}
}
