package runner

import (
	"os"
	"os/exec"
	"slices"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/batch"
)

// The command has ended with 0, and has left a process. A signal that asks the job to end must not wait for that process.
func TestOnlySignalsThatEndAJobCutItsBackgroundWorkShort(t *testing.T) {
	work := exec.Command("sleep", "600")
	work.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err := work.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = work.Process.Kill()
		_ = work.Wait()
	})
	ending := []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, batch.Drain}
	for sig := syscall.Signal(1); sig <= 64; sig++ {
		r := &runner{Job: batch.Job{WaitSession: true}, root: work.Process.Pid, signals: make(chan os.Signal), childless: make(chan struct{})}
		returned := make(chan struct{})
		go func() {
			defer close(returned)
			r.awaitWork()
		}()
		select {
		case r.signals <- sig:
		case <-returned:
			t.Fatal("the runner has not waited for the work")
		}
		close(r.childless) // the work ends after the signal
		<-returned
		var want syscall.WaitStatus
		if slices.Contains(ending, sig) {
			want = syscall.WaitStatus(syscall.SIGKILL)
		}
		if r.status != want {
			t.Errorf("after signal %d, the job has the wait status %d, want %d", sig, r.status, want)
		}
	}
}
