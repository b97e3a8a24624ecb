package locker

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/host/account"
)

// loaded caches the credentials that this process has read, by the paths of their files. Lockers
// with the same files use the same certificate, so that they can share connections.
var loaded = struct {
	sync.Mutex
	of map[keys.Files]*keys.Credentials
}{of: make(map[keys.Files]*keys.Credentials)}

// loadCredentials reads the key or the certificates that the options name, or else the configured ones.
func (o *Options) loadCredentials(configured keys.Files) (err error) {
	files := keys.Files{Keys: o.KeyFile}
	switch {
	case o.TLS != nil && o.KeyFile != "":
		return errors.New("the options TLS and KeyFile exclude each other")
	case o.TLS == nil && o.KeyFile == "":
		files = configured
	}
	if o.creds = nil; files == (keys.Files{}) {
		return nil
	}
	if files.CA != "" && files.Cert == "" {
		return errors.New("IPCLOCKER_TLS_CA is set, but a client also needs a certificate: set IPCLOCKER_TLS_CERT and IPCLOCKER_TLS_KEY (in client.toml: tls-ca needs tls-cert and tls-key)")
	}
	for _, path := range []*string{&files.Keys, &files.Cert, &files.CertKey, &files.CA} {
		// Make the path absolute, because the process may change its directory later. If the file
		// is missing, leave the path alone, so that the error of keys.Load shows it as it was given.
		if _, err := os.Stat(*path); err == nil {
			abs, _ := filepath.Abs(*path)
			*path = cmp.Or(abs, *path)
		}
	}
	loaded.Lock()
	defer loaded.Unlock()
	if o.creds = loaded.of[files]; o.creds != nil {
		return nil
	}
	if o.creds, err = keys.Load(files, keys.Identity{Name: account.Name()}); err != nil {
		return err
	}
	loaded.of[files] = o.creds
	return nil
}

// secure makes the TLS handshake with a node. It first reads the key files again, so that a job
// that waits or runs for days survives a rotation of the key.
func (o *Options) secure(ctx context.Context, nc net.Conn, at endpoint) (net.Conn, error) {
	// Reload may fail because a file is being replaced right now. Go on with the old keys then:
	// they may still work.
	_, stale := o.creds.Reload()
	ctx, cancel := context.WithTimeoutCause(ctx, o.ConnectTimeout, errSilent)
	defer cancel()
	conn, err := o.creds.Connect(ctx, nc, keys.Agent)
	if err == nil {
		return conn, nil
	}
	record, _ := errors.AsType[tls.RecordHeaderError](err)
	if string(record.RecordHeader[:]) == httpStart {
		return nil, fmt.Errorf("lock server %v: %w", at, errHTTPPort)
	}
	if stale != nil {
		err = fmt.Errorf("%w; the keys could not be read again: %w", err, stale)
	}
	return nil, fmt.Errorf("lock server %v: TLS: %w", at, err)
}
