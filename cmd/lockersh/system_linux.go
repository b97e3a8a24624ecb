package main

import "golang.org/x/sys/unix"

// isThread reports whether a number belongs to a thread, and not to a process.
func isThread(pid int32) bool {
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err == unix.EINVAL || err == unix.ENOENT
}
