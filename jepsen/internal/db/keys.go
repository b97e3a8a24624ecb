package db

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// makeKeys writes a new server key and its client key, and returns their paths. The files are
// not on the nodes' disks, so no fault damages them.
func (o Options) makeKeys() (server, client string, err error) {
	server, client = filepath.Join(o.Disks, "server.key"), filepath.Join(o.Disks, "client.key")
	if err := o.keygen(server); err != nil {
		return "", "", err
	}
	return server, client, o.keygen(client, "--client", server)
}

func (o Options) keygen(path string, args ...string) error {
	var said bytes.Buffer
	cmd := exec.Command(o.Lockctl, append([]string{"keygen"}, args...)...)
	cmd.Stderr = &said
	key, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("make a key with %s: %w: %s", o.Lockctl, err, bytes.TrimSpace(said.Bytes()))
	}
	return os.WriteFile(path, key, 0o600)
}
