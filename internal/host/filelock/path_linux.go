package filelock

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// HasEndedAt is HasEnded by a probe, for a process to which /proc does not show the lock. It may wait for a file
// server. It counts every other lock of the file as this one.
func (l Lock) HasEndedAt(path string) (bool, error) {
	place, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(place)
	file, err := Identify(place, l.File.Fcntl)
	if err != nil || file != l.File || !MayProbe(place) {
		return false, errors.New("its path names another file")
	}
	probe, err := unix.Open(procfs.Self.FDPath(place), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, err
	}
	defer unix.Close(probe)
	err = Request{Mode: Exclusive, Fcntl: l.File.Fcntl}.Test(probe)
	if err == ErrBusy {
		return false, nil
	}
	return err == nil, err
}
