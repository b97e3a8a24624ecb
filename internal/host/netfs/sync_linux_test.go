package netfs

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestSyncOpensOnlyTheWantedFileSystem(t *testing.T) {
	testenv.Need(t, testenv.MountIDs)
	var want, got unix.Stat_t
	if err := unix.Stat("/proc", &want); err != nil {
		t.Fatal(err)
	}
	fd, err := openDevice(DeviceName(uint64(want.Dev)), unix.O_RDONLY)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := unix.Fstat(fd, &got); err != nil || got.Dev != want.Dev {
		t.Errorf("got the device %d, %v; want %d", got.Dev, err, want.Dev)
	}
	if err := Sync("4095:4095"); err == nil {
		t.Error("a file system without a mount counts as synced")
	}
	_, id, _ := procfs.Self.FDInfo(fd)
	if _, err := openMount(procfs.Mount{ID: id, Point: "/"}, unix.O_RDONLY); err == nil {
		t.Error("a covered mount counts as open")
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	check(t, err)
	return string(text)
}

// changeMapped leaves a dirty page that begins with 2.
func changeMapped(t *testing.T, path string) {
	t.Helper()
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	check(t, err)
	page, err := unix.Mmap(int(file.Fd()), 0, 1, unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err, file.Close())
	t.Cleanup(func() { _ = unix.Munmap(page) })
	page[0] = '2'
}

// withPendingWrite returns a mount with a file whose text is 1 on the server, and 2 on this host.
func withPendingWrite(t *testing.T) (host *testfs.Mount, onServer string) {
	t.Helper()
	export := t.TempDir()
	put(t, export+"/f", "1")
	host = testfs.NewWith(t, export, t.TempDir(), "kernel_cache")
	changeMapped(t, host.Point+"/f")
	return host, export + "/f"
}

func deviceAt(t *testing.T, path string) string {
	t.Helper()
	found, err := look(path, cached)
	check(t, err)
	return DeviceName(found.device)
}

// hasDirtyPage examines this process's mapping of a file.
func hasDirtyPage(t *testing.T, path string) bool {
	t.Helper()
	_, rest, found := strings.Cut(read(t, "/proc/self/smaps"), path+"\n")
	if !found {
		t.Fatalf("%s is not mapped", path)
	}
	mapping, _, _ := strings.Cut(rest, "VmFlags:")
	return regexp.MustCompile(`_Dirty: +[1-9]`).MatchString(mapping)
}

func TestSyncSendsPendingWrites(t *testing.T) {
	for _, all := range []bool{false, true} {
		host, onServer := withPendingWrite(t)
		device := AllDevices
		if !all {
			device = deviceAt(t, host.Point)
		}
		check(t, Sync(device))
		// On FUSE, a sync may only start the write. But a wait alone would also see the kernel's own writeback.
		if hasDirtyPage(t, host.Point+"/f") {
			t.Errorf("the sync of %q has not sent the write", device)
		}
		testwait.Until(t, "the write", func() bool { return read(t, onServer) == "2" })
	}
}

func TestAskWaitsForTheServer(t *testing.T) {
	host := testfs.New(t, t.TempDir(), t.TempDir())
	device := deviceAt(t, host.Point)
	check(t, Ask(device)) // fills the caches
	host.Hang()
	answered := make(chan error, 1)
	go func() { answered <- Ask(device) }()
	select {
	case err := <-answered:
		t.Fatalf("got %v from a server that hangs", err)
	case <-time.After(200 * time.Millisecond):
	}
	host.Resume()
	check(t, <-answered)
}

func TestOnlyATimeoutCountsAsUnanswered(t *testing.T) {
	for cause, want := range map[error]bool{unix.EIO: true, unix.ETIMEDOUT: true, unix.EACCES: false, unix.ENOTCONN: false, nil: false} {
		if got := markUnanswered(failure("/nfs", cause)); errors.Is(got, ErrNoAnswer) != want {
			t.Errorf("%v: got %v", cause, got)
		}
	}
}
