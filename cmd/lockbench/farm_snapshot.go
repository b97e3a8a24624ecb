package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cmd/lockbench/internal/simhost"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	maxFiller        = 256 << 20 // bytes; a server takes a snapshot after a quarter of that
	snapshotPatience = 5 * time.Minute

	// Raft removes this suffix from a snapshot's directory when the table has been written and read back.
	unfinishedSuffix = ".tmp"
)

// snapshotWatch follows one snapshot of each server. It looks only at their directories, so it works with every release.
type snapshotWatch struct {
	servers []*farm.Node
	earlier []string
}

func snapshotsOf(n *farm.Node) (paths []string) {
	dir := filepath.Join(n.DataDir(), "snapshots")
	entries, _ := os.ReadDir(dir) // after an error, the phase fails for lack of a snapshot
	for _, e := range entries {
		paths = append(paths, filepath.Join(dir, e.Name()))
	}
	return paths
}

func (w *snapshotWatch) isBegun(path string) bool {
	return !slices.Contains(w.earlier, strings.TrimSuffix(path, unfinishedSuffix))
}

func (w *snapshotWatch) isFinished(path string) bool {
	return w.isBegun(path) && !strings.HasSuffix(path, unfinishedSuffix)
}

func (w *snapshotWatch) allHaveOne(that func(path string) bool) bool {
	return !slices.ContainsFunc(w.servers, func(n *farm.Node) bool { return !slices.ContainsFunc(snapshotsOf(n), that) })
}

// provoke fills the log until every server has begun a new snapshot.
func (w *snapshotWatch) provoke(hosts *simhost.Farm) error {
	for _, n := range w.servers {
		for _, path := range snapshotsOf(n) {
			w.earlier = append(w.earlier, strings.TrimSuffix(path, unfinishedSuffix))
		}
	}
	for range maxFiller / simhost.FillerBytes {
		err := hosts.FillLog()
		if err != nil || w.allHaveOne(w.isBegun) {
			return err
		}
	}
	return errors.New("a server takes no snapshot")
}

// await waits until these snapshots are finished, but at least for the given time.
func (w *snapshotWatch) await(ctx context.Context, least time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, least+snapshotPatience, errors.New("a server has not finished its snapshot"))
	defer cancel()
	err := ctxtime.Sleep(ctx, least)
	for err == nil && !w.allHaveOne(w.isFinished) {
		err = ctxtime.Sleep(ctx, 50*time.Millisecond)
	}
	return err
}
