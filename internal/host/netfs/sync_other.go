//go:build !linux

package netfs

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Sync syncs all file systems, because this system has no call for one.
func Sync(string) error { return unix.Sync() }

// Ask fails, because this system has no list of mounts with their devices.
func Ask(string) error { return errors.ErrUnsupported }
