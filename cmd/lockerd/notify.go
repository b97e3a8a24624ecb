package main

import (
	"fmt"
	"net"
	"os"
	"strings"
)

// hideNotifySocket removes $NOTIFY_SOCKET from the environment, so that hooks and other children do
// not speak to systemd in our name. It returns a replacement for os.Getenv that still has the variable.
func hideNotifySocket() (getenv func(string) string) {
	const variable = "NOTIFY_SOCKET"
	socket := os.Getenv(variable)
	_ = os.Unsetenv(variable) // cannot fail on Linux
	return func(name string) string {
		if name == variable {
			return socket
		}
		return os.Getenv(name)
	}
}

// notify tells systemd about the state of the service (sd_notify(3)). Without a
// socket in $NOTIFY_SOCKET it does nothing.
func notify(socket, state string) error {
	if socket == "" {
		return nil
	}
	if !strings.HasPrefix(socket, "/") && !strings.HasPrefix(socket, "@") {
		return fmt.Errorf("$NOTIFY_SOCKET %q is neither a path nor an abstract socket", socket)
	}
	// Package net replaces the @ by the zero byte that begins an abstract name (unix(7)).
	c, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("tell systemd %s: %w", state, err)
	}
	defer c.Close()
	if _, err := c.Write([]byte(state)); err != nil {
		return fmt.Errorf("tell systemd %s: %w", state, err)
	}
	return nil
}
