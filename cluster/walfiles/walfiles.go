// Package walfiles lets a program keep the Raft log in segment files, which is the default of package cluster.
// Import it for this effect.
//
// Its names may change with each release.
//
// It is separate because a dependency of raft-wal redirects the standard package log when it is imported. The
// package lockertest runs a node inside a user's program, and so goes without it.
package walfiles

import (
	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

func init() {
	raftstore.Register(raftstore.Engine{Files: fs.New(), Open: open, Decode: new(wal.BinaryCodec).Decode})
}

func open(dir string, filer types.SegmentFiler, list types.MetaStore, segmentSize int, log hclog.Logger) (raftstore.WAL, error) {
	w, err := wal.Open(dir, wal.WithSegmentFiler(filer), wal.WithMetaStore(list), wal.WithSegmentSize(segmentSize), wal.WithLogger(log))
	if err != nil {
		return nil, err
	}
	return w, nil
}
