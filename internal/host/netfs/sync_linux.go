package netfs

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// syncRounds is 2 because of NFS. A sync asks for the COMMIT before it waits for the writes (for_sync in
// fs/fs-writeback.c), and the client sends uncommitted writes again after a restart of the server.
const syncRounds = 2

// Sync returns when the server of one file system has answered all writes that this host has made before. The device
// has the form MAJOR:MINOR, and "" means all file systems. That needs no rights, while one device needs a mount that
// this process can open.
//
// Not even SIGKILL ends the wait, and a process keeps its files open until its last thread has ended.
func Sync(device string) error {
	if device == "" {
		return syncAll()
	}
	fd, err := openDevice(device)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for range syncRounds {
		err := unix.Syncfs(fd)
		// A write that the server has refused is no longer pending. Other errors may mean that the call was forbidden.
		if err != nil && err != unix.ENOSPC && err != unix.EDQUOT {
			return fmt.Errorf("syncfs: %w", err)
		}
	}
	return nil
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
func openDevice(device string) (fd int, err error) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return -1, err
	}
	err = fmt.Errorf("this process sees no mount of the file system %s", device)
	for _, m := range mounts {
		if deviceName(m.Dev) != device {
			continue
		}
		fd, err = openMount(m)
		if err == nil {
			return fd, nil
		}
	}
	return -1, err
}

func openMount(m procfs.Mount) (fd int, err error) {
	fd, err = open(m.Point, unix.O_RDONLY)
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
