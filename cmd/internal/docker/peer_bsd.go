//go:build darwin || freebsd

package docker

import "net"

// IsOurs is false: the relay runs only on Linux.
func IsOurs(net.Conn) bool { return false }

// PeerOf is 0 for the same reason.
func PeerOf(net.Conn) (pid int) { return 0 }
