package netfs

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// syncRounds is 2 because of NFS. A sync asks for the COMMIT before it waits for the writes (for_sync in
// fs/fs-writeback.c), and the client sends uncommitted writes again after a restart of the server.
const syncRounds = 2

// Sync returns when the server of one file system has answered all writes that this host has made before. The device
// has the form MAJOR:MINOR, or is [AllDevices]. The latter needs no rights, while one device needs a mount that
// this process can open.
//
// Not even SIGKILL ends the wait, and a process keeps its files open until its last thread has ended.
func Sync(device string) error {
	if device == AllDevices {
		return syncAll()
	}
	fd, err := openDevice(device, unix.O_RDONLY)
	if err != nil {
		return markUnanswered(err)
	}
	defer unix.Close(fd)
	for range syncRounds {
		err := unix.Syncfs(fd)
		// A write that the server has refused is no longer pending. Other errors may mean that the call was forbidden.
		if err != nil && err != unix.ENOSPC && err != unix.EDQUOT {
			return fmt.Errorf("syncfs: %w", markUnanswered(err))
		}
	}
	return nil
}

// Ask returns when the server of a file system has answered a new call, which follows the earlier ones on its connection.
// It needs a mount that this process can reach, but no right to read it. NFS caches no result of statfs(2).
func Ask(device string) error {
	fd, err := openDevice(device, unix.O_PATH)
	if err == nil {
		defer unix.Close(fd)
		err = uninterrupted(func() error { return unix.Fstatfs(fd, new(unix.Statfs_t)) })
	}
	if errors.Is(err, unix.ESTALE) { // only the server can say so
		return nil
	}
	return markUnanswered(err)
}

// markUnanswered adds [ErrNoAnswer] to the errors of the mount options soft and softerr, and of SMB.
func markUnanswered(err error) error {
	if errors.Is(err, unix.EIO) || errors.Is(err, unix.ETIMEDOUT) || errors.Is(err, unix.EHOSTDOWN) {
		return fmt.Errorf("%w: %w", ErrNoAnswer, err)
	}
	return err
}

func syncAll() error {
	for range syncRounds {
		_, _, errno := unix.Syscall(unix.SYS_SYNC, 0, 0, 0) // unix.Sync would hide the refusal of a seccomp filter
		if errno != 0 {
			return fmt.Errorf("sync: %w", errno)
		}
	}
	return nil
}

// openDevice opens any mount of a file system. A read-only one will do, because syncfs(2) acts on the super block.
func openDevice(device string, flags int) (fd int, err error) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return -1, err
	}
	err = fmt.Errorf("this process sees no mount of the file system %s", device)
	for _, m := range mounts {
		if DeviceName(m.Dev) != device {
			continue
		}
		fd, err = openMount(m, flags)
		if err == nil {
			return fd, nil
		}
	}
	return -1, err
}

func openMount(m procfs.Mount, flags int) (fd int, err error) {
	fd, err = open(m.Point, flags)
	if err != nil {
		return -1, failure(m.Point, err)
	}
	_, id, _ := procfs.Self.FDInfo(fd)
	if id != m.ID {
		_ = unix.Close(fd)
		return -1, fmt.Errorf("another mount covers %s", m.Point)
	}
	return fd, nil
}
