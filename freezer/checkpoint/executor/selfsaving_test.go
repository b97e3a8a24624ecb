package executor

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A shell stands for the runner. The runner's options are the name of its script.
func TestEachProcessOfAJobWithCheckpointsIsLeftToItsLockersh(t *testing.T) {
	for options, want := range map[string]bool{`{"dir":"ckpt"}`: true, `{"lock":"a"}`: false} {
		c := exec.Command("/bin/sh", options)
		c.Args[0], c.Dir, c.SysProcAttr = batch.Name, t.TempDir(), &syscall.SysProcAttr{Setpgid: true}
		err := os.WriteFile(filepath.Join(c.Dir, options), []byte("sh -c 'sleep 600; :'; :"), 0o600)
		if err == nil {
			err = c.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
			_ = c.Wait()
		})
		testwait.Until(t, "the job's processes", func() bool { return len(maps.Collect(procfs.Below(c.Process.Pid))) == 2 })
		for pid := range procfs.Below(c.Process.Pid) {
			err := checkNotSelfSaving(pid)
			if refused := err != nil && strings.Contains(err.Error(), "send signal 41"); refused != want {
				t.Errorf("%s: got the error %v, want a refusal: %v", options, err, want)
			}
		}
	}
}
