package checkpoint

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Several checkpoints to the same path begin at once, and find the unfinished file of a killed
// process. At most one of them may replace this file.
func TestOnlyOneCheckpointWritesTheUnfinishedFile(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	u := &User{}
	path := filepath.Join(t.TempDir(), "x")
	for range 200 {
		if err := os.WriteFile(path+partSuffix, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		var files [8]*userFile
		var all sync.WaitGroup
		for i := range files {
			all.Go(func() {
				f, err := u.create(path)
				if err != nil && !errors.Is(err, syscall.EBUSY) {
					t.Errorf("got the error %v, want EBUSY", err)
				}
				files[i] = f
			})
		}
		all.Wait()
		writers := 0
		for _, f := range files {
			if f != nil {
				writers++
				f.discard()
				f.close()
			}
		}
		if writers > 1 {
			t.Fatalf("%d checkpoints write the unfinished file at once, want at most 1", writers)
		}
	}
}

// If the sync of the directory fails, discard is called for a file that already has its final
// name. By then, the name of the unfinished file can belong to the next checkpoint.
func TestDiscardKeepsTheFileOfTheNextCheckpoint(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	u := &User{}
	path := filepath.Join(t.TempDir(), "x")
	first, err := u.create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer first.close()
	if err := first.publish(false); err != nil {
		t.Fatal(err)
	}
	next, err := u.create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.close()
	first.discard()
	if err := next.publish(false); err != nil {
		t.Errorf("the next checkpoint lost its unfinished file: %v", err)
	}
}

// dirForAll returns a temporary directory to which every user may write.
func dirForAll(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o777)); err != nil {
		t.Fatal(err)
	}
	return dir
}

// On NFS, an exclusive lock needs a file that is open for writing (flock(2)). A local file system
// accepts any mode, so this test asks inotify(7) how the leftover file was opened.
func TestLeftoverFileIsOpenedForWritingIfPossible(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	u := &User{UID: 65534, GID: 65534}
	for mode, want := range map[os.FileMode]uint32{0o600: unix.IN_CLOSE_WRITE, 0o400: unix.IN_CLOSE_NOWRITE} {
		path := filepath.Join(dirForAll(t), "x")
		if err := u.do(func() error { return os.WriteFile(path+partSuffix, nil, mode) }); err != nil {
			t.Fatal(err)
		}
		fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
		if err != nil {
			t.Fatal(err)
		}
		events := os.NewFile(uintptr(fd), "inotify")
		defer events.Close()
		if _, err := unix.InotifyAddWatch(fd, path+partSuffix, unix.IN_CLOSE); err != nil {
			t.Fatal(err)
		}
		f, err := u.create(path)
		if err != nil {
			t.Fatalf("mode %o: %v", mode, err)
		}
		f.close()
		var e unix.InotifyEvent
		if err := binary.Read(events, binary.NativeEndian, &e); err != nil || e.Mask != want {
			t.Errorf("mode %o: got the event %#x, error %v; want %#x", mode, e.Mask, err, want)
		}
	}
}

// With root_squash, root's files on NFS belong to another user. User.do has the same effect: our
// euid stays 0, and new files belong to that user.
func TestSweepWorksIfRootIsMappedToAnotherUser(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	dir := dirForAll(t)
	err := (&User{UID: 65534, GID: 65534}).do(func() error {
		d, err := newPrivateDir(dir)
		if err != nil {
			return err
		}
		err = os.WriteFile(filepath.Join(d.images(), "pages-1.img"), []byte("memory"), 0o600)
		closeAll(d.handle, d.lock) // as if the process were killed
		Sweep(dir)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	checkNoPrivateDirs(t, dir)
}

// Two checkpoints for users overlap, and the first one ends first. The process must be dumpable
// again afterwards, and no earlier.
func TestOverlappingUsersLeaveTheProcessDumpable(t *testing.T) {
	testenv.NeedRoot(t, "only root can write files for other users")
	dumpable := func() bool {
		n, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0)
		return err == nil && n == 1
	}
	if !dumpable() {
		t.Fatal("the process is not dumpable at the start")
	}
	begin := func() (end func()) {
		entered, leave, result := make(chan struct{}), make(chan struct{}), make(chan error)
		go func() {
			result <- (&User{UID: 65534, GID: 65534}).do(func() error { close(entered); <-leave; return nil })
		}()
		select {
		case <-entered:
		case err := <-result:
			t.Fatal(err)
		}
		return func() {
			close(leave)
			if err := <-result; err != nil {
				t.Error(err)
			}
		}
	}
	endFirst, endSecond := begin(), begin()
	during := dumpable() // depends on fs.suid_dumpable
	if endFirst(); dumpable() != during {
		t.Error("the process is dumpable while a thread has the rights of a user")
	}
	if endSecond(); !dumpable() {
		t.Error("the process is not dumpable at the end")
	}
}
