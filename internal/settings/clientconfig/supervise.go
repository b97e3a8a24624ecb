package clientconfig

import (
	"cmp"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/netfs"
)

// A Supervisor passes work to netfs.Run. It decides what the user is told, and when to give up.
type Supervisor func(work func(*netfs.Task) error) error

var supervisor atomic.Pointer[Supervisor]

// Supervise makes Load run under s until end is called. It is for a program whose user may have the home
// directory on a file server that hangs.
func Supervise(s Supervisor) (end func()) {
	supervisor.Store(&s)
	return func() { supervisor.Store(nil) }
}

// loadUnder also asks for the key files, because the caller would hang at them next.
func loadUnder(run Supervisor) (Config, error) {
	var c Config
	err := run(func(t *netfs.Task) (err error) {
		t.Visit(ownFile())
		c, err = load(systemFile)
		for _, path := range []string{c.Keys.Keys, c.Keys.Cert, c.Keys.CertKey, c.Keys.CA} {
			if path != "" {
				t.Visit(path)
				_ = netfs.Refresh(path) // its reader reports an error
			}
		}
		return err
	})
	if err != nil {
		return Config{}, err
	}
	return c, nil
}

// ownFile names the user's file for a message, without a look at the home directory.
func ownFile() string {
	home := os.Getenv("HOME")
	if home == "" || home == "/" {
		home = account.ListedHome()
	}
	return cmp.Or(os.Getenv(Variable), filepath.Join(home, userFile))
}
