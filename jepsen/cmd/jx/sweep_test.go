package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/disk"
	"github.com/lockerd/lockerd/jepsen/internal/run"
)

// TestSweepThawsAbandonedFileSystem: a run and its parent were killed while a disk was frozen.
// Its file system has lost its mount, but keeps its loop device until the sweep thaws it.
func TestSweepThawsAbandonedFileSystem(t *testing.T) {
	testenv.NeedRoot(t, "creating file systems needs root")
	dir, err := os.MkdirTemp("", run.Prefix)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	d, err := disk.New(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Freeze(); err != nil {
		t.Fatal(err)
	}
	// The kernel detaches a mount in the same way when the last process of its namespace has ended.
	if err := unix.Unmount(d.Dir, unix.MNT_DETACH); err != nil {
		t.Fatal(err)
	}
	if loopDevice(d.Dir) == "" {
		t.Fatal("the frozen file system has no loop device, so there is nothing to sweep")
	}
	var out, errs bytes.Buffer
	if code := dispatch(context.Background(), []string{"sweep"}, &out, &errs); code != exitPass || !strings.Contains(out.String(), d.Dir) {
		t.Errorf("status %d, want 0 and %s thawed: %s%s", code, d.Dir, out.String(), errs.String())
	}
	testwait.Until(t, "the removal of the loop device", func() bool { return loopDevice(d.Dir) == "" }, out.String)
}

// loopDevice returns the loop device of the disk that was made for dir, or "" if it has none.
func loopDevice(dir string) string {
	paths, _ := filepath.Glob("/sys/block/loop*/loop/backing_file") // the pattern is valid
	for _, p := range paths {
		if b, _ := os.ReadFile(p); strings.Contains(string(b), dir) {
			return "/dev/" + strings.Split(p, "/")[3]
		}
	}
	return ""
}

// freezeAndDieArg, as the first argument, makes this program call freezeAndDie.
const freezeAndDieArg = "freeze-and-die"

// freezeAndDie starts a sandbox that makes a disk and prints its directory. When the file trigger
// exists, the sandbox freezes the disk and ends.
func freezeAndDie(trigger string) error {
	if !run.Inside() {
		code, err := run.Sandbox(os.Stdout, freezeAndDieArg, trigger)
		if code != 0 {
			return fmt.Errorf("the sandbox exited with %d", code)
		}
		return err
	}
	dir, freezing, err := run.Enter()
	if err != nil {
		return err
	}
	d, err := disk.New(dir, "n1")
	if err != nil {
		return err
	}
	fmt.Println(d.Dir)
	for ; ; time.Sleep(time.Millisecond) {
		if _, err := os.Stat(trigger); err == nil {
			freezing(d.Dir, true)
			return d.Freeze()
		}
	}
}

// A sandbox may freeze a disk and die while its parent gets no processor time.
func TestSlowParentThawsTheDiskOfADeadSandbox(t *testing.T) {
	testenv.NeedRoot(t, "creating file systems needs root")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	trigger := filepath.Join(t.TempDir(), "trigger")
	parent := exec.CommandContext(t.Context(), "/proc/self/exe", freezeAndDieArg, trigger)
	parent.Stderr = os.Stderr
	out, err := parent.StdoutPipe()
	must(err)
	must(parent.Start())
	var dir string
	_, err = fmt.Fscanln(out, &dir)
	must(err)
	if loopDevice(dir) == "" {
		t.Fatalf("%s has no loop device", dir)
	}

	must(parent.Process.Signal(unix.SIGSTOP))
	must(os.WriteFile(trigger, nil, 0o600))
	time.Sleep(2 * time.Second) // long enough for a sandbox that does not wait for its parent to end
	must(parent.Process.Signal(unix.SIGCONT))
	must(parent.Wait())

	testwait.Until(t, "the removal of the loop device", func() bool { return loopDevice(dir) == "" },
		func() string { return fmt.Sprint("a thaw now returns ", thaw(loopDevice(dir))) })
}
