//go:build !linux || race

package quiet

import (
	"io"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file makes ordinary calls. The race detector needs them, to see that a read follows a write.

// Conn returns c.
func Conn(c net.Conn) net.Conn { return c }

// Reader returns f.
func Reader(f *os.File) io.Reader { return f }

// TryWrite writes nothing.
func TryWrite(int, []byte) (written int) { return 0 }

// ClockGettime is unix.ClockGettime.
func ClockGettime(clock int32, now *unix.Timespec) error { return unix.ClockGettime(clock, now) }

// Getwd is syscall.Getwd.
func Getwd() (string, error) { return syscall.Getwd() }
