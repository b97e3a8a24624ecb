package access

import (
	"crypto/rand"
	"errors"
	"net"
	"os"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// If the kernel does not identify the caller, only the permissions show that it is the node's user.
func TestOnlyAKnownUserOfASocketIsAnAdmin(t *testing.T) {
	for name, c := range map[string]struct {
		dir, socket       os.FileMode
		abstract, private bool
	}{
		"private socket":    {dir: 0o755, socket: 0o755, private: true},
		"private directory": {dir: 0o700, socket: 0o777, private: true},
		"open to the group": {dir: 0o710, socket: 0o660},
		"open to others":    {dir: 0o701, socket: 0o606},
		"abstract":          {dir: 0o700, abstract: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			path := "socket"
			if c.abstract {
				path = "@" + rand.Text()
			}
			ln, err := net.Listen("unix", path)
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			if !c.abstract {
				err = os.Chmod(path, c.socket)
			}
			client, dialErr := net.Dial("unix", path)
			err = errors.Join(err, dialErr, os.Chmod(".", c.dir))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			conn, err := ln.Accept()
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if isPrivate(path) != c.private {
				t.Errorf("private: got %v", !c.private)
			}
			if got, want := CallerOf(conn).IsAdmin(), c.private || testenv.Has(testenv.SocketPeers); got != want {
				t.Errorf("admin: got %v, want %v", got, want)
			}
		})
	}
}
