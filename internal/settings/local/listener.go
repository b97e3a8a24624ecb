package local

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
)

// listener is a UNIX socket that can move to another directory. Its connections stay open.
type listener struct {
	name string

	mu     sync.Mutex
	socket *net.UnixListener
	closed bool
}

// moveTo opens a new socket in dir, and closes the old socket, if there is one.
func (l *listener) moveTo(dir string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return net.ErrClosed
	}
	path := filepath.Join(dir, l.name)
	_ = os.Remove(path) // a killed server leaves its socket behind; if Remove fails, ListenUnix fails too
	socket, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: path})
	if err != nil {
		return err
	}
	if old := l.socket; old != nil {
		old.SetUnlinkOnClose(false) // the new socket may have the same path
		defer old.Close()
	}
	l.socket = socket
	return nil
}

func (l *listener) current() *net.UnixListener {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.socket
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	for {
		socket := l.current()
		c, err := socket.Accept()
		if !errors.Is(err, net.ErrClosed) || l.current() == socket {
			return c, err
		}
	}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.current().Addr() }

// Close implements net.Listener.
func (l *listener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed = true; l.socket == nil {
		return nil
	}
	return l.socket.Close()
}
