package main

import "golang.org/x/sys/unix"

// checkSystem returns an error for an option that cannot keep its promise on this system. Linux
// supports all options.
func checkSystem(*raw, bool) error { return nil }

// isThread reports whether a number belongs to a thread, and not to a process.
func isThread(pid int32) bool {
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err == unix.EINVAL || err == unix.ENOENT
}
