// Package datadir manages the small files in a node's data directory: the node's identity, the ids of
// its machine and of that machine's boots, and the names of the other servers. The log and the
// snapshots are in package raftstore.
package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	IdentityFile = "node.json"
	AgentFile    = "agent.json"

	// These are the values of Identity.Version, the format of the data directory. Format 1 had no
	// checksums in the log, and format 2 had none in snapshots. In format 3 the log is in raft.db. In
	// format 4 it may be in segments, which older releases do not know.
	boltVersion    = 3
	segmentVersion = 4

	// Format 5 marks a directory whose Identity.Seed is set.
	seedVersion = 5
)

// Identity is the content of the file that identifies the node of a data directory. ID is the
// node's Raft id, which is made once. Cluster is the id of the node's cluster, and is empty
// until the node belongs to one. Machine identifies the machine on which the node last
// ran, and Boot identifies the boot of that machine. Past lists its earlier boots; see NoteBoot.
type Identity struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
	Cluster string `json:"cluster"`

	Machine string   `json:"machine,omitempty"`
	Cards   string   `json:"cards,omitempty"`
	Boot    string   `json:"boot,omitempty"`
	Past    []string `json:"past_boots,omitempty"`

	Removed  bool `json:"removed,omitempty"`  // the node was removed from the cluster; its data must not be used again
	Segments bool `json:"segments,omitempty"` // the log is in raft-wal's segment files, so missing segments mean damage

	Seed *Seed `json:"seed,omitempty"` // set by a restore or a recovery, until lockerd has created the new cluster

	path string
}

// NewID makes an id for a node or a cluster: 128 random bits in hex.
func NewID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails: crypto/rand
	return hex.EncodeToString(b[:])
}

// Open reads the node's identity from dir. If dir does not exist or is empty, it creates dir and a
// new identity. It refuses a directory that has other files, but no identity.
func Open(dir string) (*Identity, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the data directory: %w (give another one with --data-dir)", err)
	}
	path := filepath.Join(dir, IdentityFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if err := refuseForeign(dir); err != nil {
			return nil, err
		}
		id := &Identity{Version: boltVersion, ID: NewID(), path: path}
		return id, id.Save()
	}
	if err != nil {
		return nil, fmt.Errorf("read node identity: %w", err)
	}
	id := &Identity{path: path}
	if err := json.Unmarshal(b, id); err != nil || id.ID == "" {
		return nil, fmt.Errorf("%s is damaged: put back a copy of this file, or move %s away and let the node join as a new one", path, dir)
	}
	if id.Version > seedVersion {
		return nil, fmt.Errorf("%s was written by a newer lockerd (format %d, this one knows %d): upgrade this node again; its data is unchanged", path, id.Version, seedVersion)
	}
	if id.Version < boltVersion {
		return nil, fmt.Errorf("%s was written by an older lockerd, whose data has no checksums (format %d, this one needs %d): move %s away and let the node join as a new one", path, id.Version, boltVersion, dir)
	}
	return id, nil
}

// Check returns the error that Open would return for the content of dir. It writes nothing.
func Check(dir string) error {
	_, err := os.Stat(filepath.Join(dir, IdentityFile))
	if err == nil {
		_, err = Open(dir)
	} else if err = refuseForeign(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// CheckIdentity returns an error unless dir still has the identity of a running server. An empty cluster matches all.
func CheckIdentity(dir, id, cluster string) error {
	path := filepath.Join(dir, IdentityFile)
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var found Identity
	err = json.Unmarshal(b, &found)
	if err != nil || found.ID != id || cluster != "" && found.Cluster != cluster {
		return fmt.Errorf("%s was replaced", path)
	}
	return nil
}

// ForAgent makes a new identity for an agent. If an earlier start has saved Machine, Boot and Past
// in dir, they are kept. The agent also works without a writable directory. But then, after a
// reboot of its machine, it cannot report that the processes of earlier boots have ended.
func ForAgent(dir string, log hclog.Logger) *Identity {
	id := &Identity{Version: boltVersion, ID: NewID()}
	if dir == "" {
		return id
	}
	path := filepath.Join(dir, AgentFile)
	var before Identity
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		var b []byte
		b, err = os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		} else if err == nil && json.Unmarshal(b, &before) != nil {
			log.Warn("replacing the damaged file that lists this host's earlier boots. If the host has rebooted since this node last ran, locks taken before the reboot may stay held: see lockctl hosts", "file", path)
			before = Identity{}
		}
	}
	if err == nil {
		id.Machine, id.Cards, id.Boot, id.Past = before.Machine, before.Cards, before.Boot, before.Past
		id.path = path
		err = id.Save()
	}
	if err != nil {
		log.Warn("cannot save the id of this boot: if the host reboots, locks of its present processes may stay held; give the agent a writable directory of its own with --data-dir", "error", err)
		id.path = ""
	}
	return id
}

// refuseForeign returns an error if dir contains any files. It is called only if dir has no identity
// file, so the files are taken to belong to another program. It ignores lost+found, and temporary
// files that an interrupted start has left.
func refuseForeign(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("read data directory: %w", err)
	}
	has := func(name string) bool {
		return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == name })
	}
	if has("raft.db") {
		return fmt.Errorf("%s has a Raft log but no %s: put that file back; if this is not a lockerd data directory, give another one with --data-dir", dir, IdentityFile)
	}
	if has(AgentFile) {
		return nil // the agent of this host becomes a server
	}
	for _, e := range entries {
		if e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), atomicfile.TempPrefix) {
			return fmt.Errorf("%s is not a lockerd data directory (it contains %s but no %s): give an empty or a new one with --data-dir", dir, e.Name(), IdentityFile)
		}
	}
	return nil
}

// AllowSegments must be called with true before the log moves to segments, and with false after
// it has moved back to raft.db. Between these two calls, older releases refuse the directory.
func (id *Identity) AllowSegments(allow bool) error {
	version := boltVersion
	if allow {
		version = segmentVersion
	}
	if id.Version == version {
		return nil
	}
	id.Version = version
	return id.Save()
}

// SetSegments saves whether the move of the log to segments is complete.
func (id *Identity) SetSegments(v bool) error {
	id.Segments = v
	return id.Save()
}

// Saved reports whether the identity has a file. An agent works without one.
func (id *Identity) Saved() bool { return id.path != "" }

// Save writes the identity to its file. A crash leaves either the old or the new content.
func (id *Identity) Save() error {
	if id.path == "" {
		return nil // an agent without a data directory
	}
	b, err := json.MarshalIndent(id, "", "\t")
	if err != nil {
		return fmt.Errorf("encode node identity: %w", err)
	}
	if err := atomicfile.Write(id.path, append(b, '\n'), 0o600); err != nil {
		return fmt.Errorf("write node identity: %w", err)
	}
	return nil
}
