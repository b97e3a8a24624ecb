//go:build !linux

package client

// resetNow does nothing here. If children have copies of the socket, the reset comes with the last close.
func resetNow(uintptr) {}
