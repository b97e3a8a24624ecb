package batch

import (
	"io"

	"golang.org/x/sys/unix"
)

// The standard output and error belong to the caller of lockersh, so their flags never change. But a restored
// job may write to the same files with an offset of its own, also from another host. Our offset then lags behind.

// MayLag reports whether a descriptor writes at its offset, and not at the end of its file.
func MayLag(fd int) bool {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	return err == nil && flags&unix.O_ACCMODE != unix.O_RDONLY && flags&unix.O_APPEND == 0
}

// CatchUp moves an output to the end of its file. It may wait for a file server. It returns false for
// an output that appends anyway, or has no end, such as a pipe.
func CatchUp(fd int) bool {
	if !MayLag(fd) {
		return false
	}
	_, err := unix.Seek(fd, 0, io.SeekEnd)
	return err == nil
}

// WriteAtEnd is write(2) at the end of the file, where it also leaves the offset.
func WriteAtEnd(fd int, text []byte) (int, error) {
	hasOffset := CatchUp(fd)
	if hasOffset {
		return appendOnce(fd, text)
	}
	return unix.Write(fd, text)
}
