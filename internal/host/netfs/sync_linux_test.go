package netfs

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

func TestSyncOpensOnlyTheWantedFileSystem(t *testing.T) {
	var want, got unix.Stat_t
	if err := unix.Stat("/proc", &want); err != nil {
		t.Fatal(err)
	}
	fd, err := openDevice(deviceName(uint64(want.Dev)), unix.O_RDONLY)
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
