package holdref

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

func TestRelativePathsSurviveLeaveDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	r := Ref{Family: locker.UNIX, Port: "sock", Keys: [4]string{"key", "", "", "/ca"}}
	r.LeaveDirectory()
	now, _ := os.Getwd()
	if now != dir {
		t.Errorf("with a relative socket, the directory is %s, want %s", now, dir)
	}
	r.Port = "/sock"
	r.LeaveDirectory()
	now, _ = os.Getwd()
	want := [4]string{filepath.Join(dir, "key"), "", "", "/ca"}
	if now != "/" || r.Keys != want {
		t.Errorf("got the keys %q in %s, want %q in /", r.Keys, now, want)
	}
}
