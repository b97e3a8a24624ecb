package checkpoint

import (
	"errors"
	"os"
	"testing"
	"time"
)

func TestStartProbeFailsAtItsDeadline(t *testing.T) {
	cmd, _, err := startProbe(time.Now())
	if err == nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("got %v, want that the deadline has passed", err)
	}
}
