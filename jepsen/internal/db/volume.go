package db

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/jepsen/disk"
)

// data is the directory where each node sees its own volume.
func (o Options) data() string { return filepath.Join(o.Disks, "data") }

// Data returns the directory where each node sees its own volume. It is the same path on all
// nodes.
func (c *Cluster) Data() string { return c.data }

// Admin returns the path of the node's admin socket.
func (n *Node) Admin() string { return n.admin }

// addVolume gives a node a volume: a second file system, which orders can freeze. It also enables
// the node's executors, which carry out these orders.
//
// All nodes see their volumes at the same path. For that, each node runs in a mount namespace of
// its own. Later mounts and unmounts of the harness propagate into this namespace.
func (n *Node) addVolume(o Options) error {
	v, err := disk.New(o.Disks, n.Name+"v")
	if err != nil {
		return err
	}
	n.Volume = v
	if err := os.MkdirAll(o.data(), 0o700); err != nil {
		return fmt.Errorf("make a volume: %w", err)
	}
	args := append([]string{
		"--mount", "--propagation", "slave", "sh", "-ec", `mount --bind "$0" "$1"; shift; exec "$@"`, v.Dir, o.data(), n.Path,
	}, n.Args...)
	n.Path, n.Args = "unshare", append(args, "--executors", "procs,fs")
	n.Env = append(n.Env, "FREEZER_RUN="+filepath.Join(o.Disks, n.Name+".run"))
	return nil
}
