package adminhttp

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
)

// Listen opens the admin socket. Only root and this program's own user can connect to it.
// Listen replaces the socket file of a dead node. If a running node uses the file, Listen
// fails.
func Listen(path string) (net.Listener, error) {
	if conn, err := net.Dial("unix", path); err == nil {
		_ = conn.Close()
		return nil, fmt.Errorf("admin socket %s is in use by another lockerd: %w", path, syscall.EADDRINUSE)
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		if info, err := os.Lstat(path); err != nil || info.Mode().Type() != os.ModeSocket {
			return nil, fmt.Errorf("%s exists, but is not a socket", path)
		}
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("replace the admin socket: %w", err)
		}
	}
	ln, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open the admin socket: %w", err)
	}
	// A client that connects before this chmod gains nothing, because the node also checks the
	// user of each connection (SO_PEERCRED).
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("open the admin socket: %w", err), ln.Close())
	}
	return ln, nil
}
