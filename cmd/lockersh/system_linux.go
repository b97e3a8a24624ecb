package main

import "golang.org/x/sys/unix"

// getTermios is the ioctl that reads the settings of a terminal.
const getTermios = unix.TCGETS

// isThread reports whether pid is the id of a thread other than the main thread of its process.
func isThread(pid int32) bool {
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err == unix.EINVAL || err == unix.ENOENT
}
