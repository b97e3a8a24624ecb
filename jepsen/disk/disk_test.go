package disk

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Another mount namespace may keep the old file system alive after a power failure or a wipe. When
// the old file system finally goes away, its cached blocks must not reach the new one.
func TestOldMountCannotDamageTheDisk(t *testing.T) {
	testenv.NeedRoot(t, "only root can mount")
	for name, restart := range map[string]func(*Disk) error{"PowerOn": (*Disk).PowerOn, "Wipe": (*Disk).Wipe} {
		t.Run(name, func(t *testing.T) {
			must := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			d, err := New(t.TempDir(), "d")
			must(err)
			defer func() { must(d.Close()) }()
			// This clone of the mount belongs to no namespace, and ends with its descriptor: open_tree(2).
			fd, err := unix.OpenTree(unix.AT_FDCWD, d.Dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
			must(err)
			clone := os.NewFile(uintptr(fd), "clone")
			defer clone.Close()
			must(atomicfile.Write(filepath.Join(d.Dir, "old"), []byte("old"), 0o600), d.PowerOff(), restart(d))

			file := filepath.Join(d.Dir, "new")
			// A freeze moves all blocks from the journal to their final places.
			must(os.WriteFile(file, []byte("new"), 0o600), d.Freeze(), d.Thaw())
			must(clone.Close(), d.PowerOff(), d.PowerOn())
			if got, err := os.ReadFile(file); string(got) != "new" {
				t.Errorf("got %q, %v; want new", got, err)
			}
		})
	}
}

// An open descriptor of the directory would keep Close from unmounting the disk.
func TestFailedEmptyLeavesNothingOpen(t *testing.T) {
	d := &Disk{Dir: t.TempDir()}
	if err := os.MkdirAll(filepath.Join(d.Dir, filler, "x"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := d.Empty(); !errors.Is(err, unix.ENOTEMPTY) {
		t.Fatalf("got %v, want ENOTEMPTY", err)
	}
	fds, _ := filepath.Glob("/proc/self/fd/*")
	for _, fd := range fds {
		if path, _ := os.Readlink(fd); path == d.Dir {
			t.Errorf("%s is still open as %s", d.Dir, fd)
		}
	}
}

func TestSecondFillAddsToTheFirst(t *testing.T) {
	testenv.NeedRoot(t, "only root can mount")
	d, err := New(t.TempDir(), "d")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	for _, left := range []int64{32 << 20, 8 << 20, 0} {
		var s unix.Statfs_t
		if err := errors.Join(d.Fill(left), unix.Statfs(d.Dir, &s)); err != nil {
			t.Fatal(err)
		}
		// The filler's metadata may take a few blocks more.
		if free := int64(s.Bavail) * s.Bsize; free > left+s.Bsize || free < left-1<<20 {
			t.Errorf("%d bytes are free, want %d", free, left)
		}
	}
}
