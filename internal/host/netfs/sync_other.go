//go:build !linux

package netfs

import "golang.org/x/sys/unix"

// Sync syncs all file systems, because this system has no call for one.
func Sync(string) error { return unix.Sync() }
