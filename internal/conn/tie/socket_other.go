//go:build !linux

package tie

import "syscall"

// canMark is false, so the client names the ends of its connection instead.
const canMark = false

func (Mark) set(_, _ string, _ syscall.RawConn) error { return nil }

func isMarked(uintptr) bool { return false }

// resetNow does nothing here. If children have copies of the socket, the reset comes with the last close.
func resetNow(uintptr) {}
