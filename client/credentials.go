package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/lockerd/lockerd/internal/keys"
)

// loaded has the credentials of this process, by their files. Lockers with the same files use
// the same certificate, so that they can share connections.
var loaded = struct {
	sync.Mutex
	of map[keys.Files]*keys.Credentials
}{of: make(map[keys.Files]*keys.Credentials)}

// loadCredentials reads the key or the certificates that the options or the environment name.
func (o *Options) loadCredentials() (err error) {
	files := keys.Files{Keys: o.KeyFile}
	switch {
	case o.TLS != nil && o.KeyFile != "":
		return errors.New("the options TLS and KeyFile exclude each other")
	case o.TLS == nil && o.KeyFile == "":
		files = keys.FromEnvironment(os.Getenv)
	}
	if o.creds = nil; files == (keys.Files{}) {
		return nil
	}
	if files.CA != "" && files.Cert == "" {
		return errors.New("IPCLOCKER_TLS_CA is set, but a client also needs a certificate: set IPCLOCKER_TLS_CERT and IPCLOCKER_TLS_KEY")
	}
	for _, path := range []*string{&files.Keys, &files.Cert, &files.CertKey, &files.CA} {
		if _, err := os.Stat(*path); err == nil { // otherwise Load names the file as it was given
			abs, _ := filepath.Abs(*path) // the process may change its directory later
			*path = cmp.Or(abs, *path)
		}
	}
	loaded.Lock()
	defer loaded.Unlock()
	if o.creds = loaded.of[files]; o.creds != nil {
		return nil
	}
	if o.creds, err = keys.Load(files, keys.Identity{Name: cmp.Or(os.Getenv("USER"), os.Getenv("LOGNAME"))}); err != nil {
		return err
	}
	loaded.of[files] = o.creds
	return nil
}

// secure makes the TLS handshake with a node. It first reads the key files again, so that a job
// that waits or runs for days survives a rotation of the key.
func (o *Options) secure(ctx context.Context, nc net.Conn, at endpoint) (net.Conn, error) {
	_, stale := o.creds.Reload() // if a file is being replaced right now, the old content may still work
	ctx, cancel := context.WithTimeoutCause(ctx, o.ConnectTimeout, errSilent)
	defer cancel()
	conn, err := o.creds.Connect(ctx, nc, keys.Agent)
	if err == nil {
		return conn, nil
	}
	if stale != nil {
		err = fmt.Errorf("%w; the keys could not be read again: %w", err, stale)
	}
	return nil, fmt.Errorf("lock server %v: TLS: %w", at, err)
}
