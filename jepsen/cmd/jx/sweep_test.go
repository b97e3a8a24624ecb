package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/jepsen/disk"
	"github.com/lockerd/lockerd/jepsen/run"
)

// TestSweepThawsAbandonedFileSystem: a run and its parent were killed while a disk was frozen.
// Its file system has lost its mount, but keeps its loop device until the sweep thaws it.
func TestSweepThawsAbandonedFileSystem(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("creating file systems needs root")
	}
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
	left := func() bool {
		paths, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range paths {
			if b, _ := os.ReadFile(p); strings.Contains(string(b), d.Dir) {
				return true
			}
		}
		return false
	}
	if !left() {
		t.Fatal("the frozen file system has no loop device, so there is nothing to sweep")
	}
	var out, errs bytes.Buffer
	if code := dispatch(context.Background(), []string{"sweep"}, &out, &errs); code != exitPass || !strings.Contains(out.String(), d.Dir) {
		t.Errorf("status %d, want 0 and %s thawed: %s%s", code, d.Dir, out.String(), errs.String())
	}
	for end := time.Now().Add(30 * time.Second); left(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the file system still has its loop device; sweep printed %s", out.String())
		}
	}
}
