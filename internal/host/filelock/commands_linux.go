package filelock

import "golang.org/x/sys/unix"

// The commands of fcntl(2) for open file description locks.
const (
	testLock  = unix.F_OFD_GETLK
	setLock   = unix.F_OFD_SETLK
	awaitLock = unix.F_OFD_SETLKW
)
