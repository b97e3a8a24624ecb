//go:build !linux

package access

import "net/netip"

func socketOwner(_, _ netip.AddrPort) (uid uint32, ok bool) { return 0, false }
