package job

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// Any other tracer may pin the hold. A job's lock would then stay with a host that dies during a checkpoint.
func TestInstalledCRIUIsKnownAsATracer(t *testing.T) {
	criu := os.Getenv("LOCKERD_CRIU")
	if criu == "" {
		t.Skip("LOCKERD_CRIU is not set")
	}
	config := filepath.Join(t.TempDir(), "config") // CRIU waits for a writer of this FIFO
	err := syscall.Mkfifo(config, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(criu, "--config", config, "--version")
	err = cmd.Start()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	testwait.Within(t, testTimeout, "CRIU to be known", func() error {
		if !isCRIU(cmd.Process.Pid) {
			return errors.New("it counts as another program")
		}
		return nil
	})
	if isCRIU(os.Getpid()) {
		t.Error("the test counts as CRIU")
	}
}
