package job

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The parent stands for an inner lockersh. Its child takes the name of a shepherd only after the search has found it.
func TestWorkEndsWhenALockershWithANewShepherdLeavesTheSession(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("CHILD", `echo child $$; read x <begin; printf `+procfs.ShepherdName+` >/proc/$$/comm; echo >named; read x <never`)
	// The child has no mark. So a search that misses the parent during its exec finds no orphaned shepherd.
	t.Setenv("PARENT", `env -i /bin/sh -c "$CHILD" & echo parent $$; read x <named; exec setsid sleep 1000`)
	t.Setenv("PIPES", dir)
	f, g := startWatched(t, `cd "$PIPES"; mkfifo begin named never; sh -c "$PARENT" & cd "$OLDPWD"; exec "$1" member command`, 3)
	if err := syscall.Kill(g.pids["command"], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-f.Ended()
	ended := f.WorkEnded()
	select {
	case <-ended:
		t.Fatal("WorkEnded was closed while two processes were in the session")
	case <-time.After(lastWorkLook): // the search happens in this time
	}
	if err := os.WriteFile(dir+"/begin", []byte("\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	select {
	case <-ended:
	case <-time.After(testTimeout):
		t.Fatalf("WorkEnded was not closed within %v after the parent had become a daemon", testTimeout)
	}
}
