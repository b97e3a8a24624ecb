//go:build !linux

package sockowner

import "net/netip"

// TCP finds no user, because it needs Linux.
func TCP(_, _ netip.AddrPort) (uid uint32, ok bool) { return 0, false }
