package checkpoint

import (
	"strings"
	"syscall"
	"testing"
)

func TestNoexecIsAvoidedOrNamed(t *testing.T) {
	needCRIU(t)
	dir := t.TempDir()
	err := syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_NOEXEC, "mode=700")
	if err != nil {
		t.Skip("this test needs to mount a file system: ", err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) })
	criu, err := Find(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	j := startScript(t, counting)
	_, err = Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: dir + "/context", Signal: syscall.SIGKILL, CRIU: criu})
	if err == nil || !strings.Contains(err.Error(), "mounted with noexec") {
		t.Errorf("a checkpoint into such a directory: got %v, want the cause", err)
	}
	j.awaitProgress(t)

	t.Setenv("TMPDIR", dir)
	err = criu.Preflight(t.Context())
	if err != nil {
		t.Error("with such a TMPDIR: ", err)
	}
}
