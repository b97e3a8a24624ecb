//go:build darwin || freebsd

package docker

import "net"

// IsOurs is false: the relay runs only on Linux.
func IsOurs(net.Conn) bool { return false }
