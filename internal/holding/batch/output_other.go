//go:build !linux

package batch

import "golang.org/x/sys/unix"

// appendOnce is a plain write, because no job is restored on this system.
func appendOnce(fd int, text []byte) (int, error) { return unix.Write(fd, text) }
