package testenv

import (
	"net"
	"slices"
	"strings"
	"testing"
)

// Loopbacks returns those of the given loopback addresses that this host has. Many containers lack IPv6.
func Loopbacks(t testing.TB, addresses ...string) []string {
	t.Helper()
	return slices.DeleteFunc(slices.Clone(addresses), func(address string) bool { return !HasLoopback(t, address) })
}

// HasLoopback returns false, and logs the reason, if the address needs IPv6 and this host lacks it.
func HasLoopback(t testing.TB, address string) bool {
	t.Helper()
	if !strings.Contains(address, ":") {
		return true
	}
	trial, err := net.ListenPacket("udp6", "[::1]:0")
	if err != nil {
		t.Logf("%s is not tested, because this host has no IPv6: %v", address, err)
		return false
	}
	_ = trial.Close()
	return true
}
