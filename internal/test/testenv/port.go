package testenv

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
)

// The ports of FreePort are below those that the kernel gives to a connection, or to a listener on
// port 0. Those begin at 32768 on Linux (ip_local_port_range in ip(7)), and at 16000 under gVisor.
const (
	firstPort = 10_000
	portCount = 6_000
)

var (
	portOffset = rand.Int64N(portCount) // keeps test programs apart that run at the same time
	portsTried atomic.Int64
)

// FreePort returns a port that is free for TCP and UDP on all addresses, and another one at each call.
// Use it instead of port 0 if the port must stay free while the test does not listen on it, or if it
// must also be free on a second address.
func FreePort(t testing.TB) string {
	t.Helper()
	for range portCount {
		port := int(firstPort + (portOffset+portsTried.Add(1))%portCount)
		err := tryPort(port)
		if err == nil {
			return strconv.Itoa(port)
		}
		if !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatalf("cannot try port %d: %v", port, err)
		}
	}
	t.Fatalf("no port from %d to %d is free", firstPort, firstPort+portCount-1)
	return ""
}

// FreeAddress returns 127.0.0.1 with a port from [FreePort].
func FreeAddress(t testing.TB) string {
	t.Helper()
	return net.JoinHostPort("127.0.0.1", FreePort(t))
}

// tryPort binds the port for each protocol and version of IP, and frees it again.
func tryPort(port int) error {
	// A child that another test forks meanwhile would keep the port until its exec.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	for family, address := range map[int]syscall.Sockaddr{
		syscall.AF_INET:  &syscall.SockaddrInet4{Port: port},
		syscall.AF_INET6: &syscall.SockaddrInet6{Port: port},
	} {
		for _, kind := range []int{syscall.SOCK_STREAM, syscall.SOCK_DGRAM} {
			fd, err := syscall.Socket(family, kind, 0)
			if err == nil {
				err = errors.Join(syscall.Bind(fd, address), syscall.Close(fd))
			}
			// Any other error of IPv6 means that the host lacks it.
			if err != nil && (family == syscall.AF_INET || errors.Is(err, syscall.EADDRINUSE)) {
				return err
			}
		}
	}
	return nil
}
