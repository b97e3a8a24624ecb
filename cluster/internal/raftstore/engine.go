package raftstore

import (
	"errors"
	"io"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

// An Engine has the parts of raft-wal that this package must not import: package cluster/walfiles says why.
type Engine struct {
	Files  types.VFS
	Open   func(dir string, filer types.SegmentFiler, list types.MetaStore, segmentSize int, log hclog.Logger) (WAL, error)
	Decode func(data []byte, l *raft.Log) error
}

// WAL is an open log of raft-wal.
type WAL interface {
	raft.LogStore
	raft.MonotonicLogStore
	io.Closer
}

var engine *Engine

var errNoEngine = errors.New("this program cannot open a log in segments: import the package cluster/walfiles")

// Register must be called from an init function.
func Register(e Engine) { engine = &e }
