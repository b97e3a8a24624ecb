package kernel

import (
	"os"
	"strconv"
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestOnlyANameInWchanShowsAWait(t *testing.T) {
	running := &fstest.MapFile{Data: []byte("0")}
	for name, c := range map[string]struct {
		files fstest.MapFS
		want  bool
	}{
		"no file":           {fstest.MapFS{"task/1/stat": {}}, false},
		"always 0":          {fstest.MapFS{"task/1/wchan": running, "task/2/wchan": running}, false},
		"one thread sleeps": {fstest.MapFS{"task/1/wchan": running, "task/2/wchan": {Data: []byte("ep_poll")}}, true},
	} {
		dir := t.TempDir()
		err := os.CopyFS(dir, c.files)
		if err != nil {
			t.Fatal(err)
		}
		if got := showsWaits(procfs.Dir(dir)); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestCapabilitiesAreThoseThatProcShows(t *testing.T) {
	text, _ := procfs.Self.Status("CapEff")
	shown, err := strconv.ParseUint(text, 16, 64)
	if err != nil {
		t.Skip("/proc shows no capabilities:", err)
	}
	for capability := range unix.CAP_LAST_CAP + 1 {
		if got, want := HasCapability(capability), shown>>capability&1 == 1; got != want {
			t.Errorf("capability %d: got %v, want %v", capability, got, want)
		}
	}
}

func TestYamaAsksForTheCapabilityAndNotForRoot(t *testing.T) {
	if err := traceObstacle("0", "2"); (err == nil) != HasCapability(unix.CAP_SYS_PTRACE) {
		t.Errorf("with our own capabilities: got %v", err)
	}
	testenv.WithoutCapabilities(t, func() {
		for scope, allowed := range map[string]bool{"": true, "0": true, "1": true, "2": false, "3": false} {
			if err := traceObstacle("0", scope); (err == nil) != allowed {
				t.Errorf("scope %q without capabilities: got %v", scope, err)
			}
		}
	})
}
