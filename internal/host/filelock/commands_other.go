//go:build !linux

package filelock

// These systems have no open file description locks, so fcntl(2) gets a command that it refuses.
const testLock, setLock, awaitLock = -1, -1, -1
