package checkpoint

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

func TestMissingFlockIsNamed(t *testing.T) {
	criu := needCRIU(t)
	j := startScript(t, counting)
	file, _ := j.save(t)
	runIn(t, j.dir, "mkdir bin; ln -s $(command -v rm) $(command -v rmdir) bin")
	t.Setenv("PATH", j.path("bin"))
	_, errRestart := Restart(t.Context(), Plan{File: file, CRIU: criu, Commit: func() (func(), error) { return nil, nil }})
	for _, err := range []error{errRestart, criu.Preflight(t.Context())} {
		if err == nil || !strings.Contains(err.Error(), "needs the program flock, which is not in its PATH ("+j.path("bin")) {
			t.Errorf("got %v, want the cause", err)
		}
	}
}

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
