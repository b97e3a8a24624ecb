package db

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// This file sets up authentication and permissions. The nodes and the jobs read the files that
// lockctl init has written, so the harness tests whatever that command recommends.

// openAccess are the options of a node without keys. The clients and the observer are on other hosts, and
// break each other's locks.
var openAccess = []string{"--insecure", "--plaintext", "any", "--break", "any"}

// initFolders is the directory with the folders of lockctl init. It is empty if the cluster has open access.
type initFolders string

// runInit runs lockctl init for these servers, unless the cluster has open access. The files are not on
// the nodes' disks, so no fault damages them.
func (o Options) runInit(servers []string) (initFolders, error) {
	if o.Lockctl == "" {
		return "", nil
	}
	dir := filepath.Join(o.Disks, "init")
	cmd := exec.Command(o.Lockctl, append([]string{"init", "--dir", dir, fmt.Sprint("--ipc-locker=", o.IPCLocker)}, servers...)...)
	cmd.Env = proc.Environ()
	said, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s init: %w: %s", o.Lockctl, err, bytes.TrimSpace(said))
	}
	return initFolders(dir), nil
}

// file returns the path of a file in the folder of a role, or "" if the cluster has open access.
func (f initFolders) file(role keys.Role, name string) string {
	if f == "" {
		return ""
	}
	return filepath.Join(string(f), role.String(), name)
}

func (f initFolders) key(role keys.Role) string { return f.file(role, role.String()+".key") }

// nodeArgs returns the options that give a node its access. Other options override the file, so
// they must set none of its permissions.
func (f initFolders) nodeArgs(role keys.Role) []string {
	if f == "" {
		return openAccess
	}
	return []string{"--config", f.file(role, "lockerd.toml"), "--key-file", f.key(role)}
}

// administrator returns the credentials of an administrator on another host, or nil if the cluster has open access.
func (f initFolders) administrator() (*keys.Credentials, error) {
	if f == "" {
		return nil, nil
	}
	return keys.Load(keys.Files{Keys: f.key(keys.Server)}, keys.Identity{})
}
