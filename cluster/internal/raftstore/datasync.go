package raftstore

import (
	"os"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
)

// dataSyncFiles makes an append use fdatasync. raft-wal calls fsync, which also writes the file's
// times. On a file system with a journal, that costs a commit of the journal.
type dataSyncFiles struct{ types.VFS }

// Create implements types.VFS.
func (d dataSyncFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	return withDataSync(d.VFS.Create(dir, name, size))
}

// OpenWriter implements types.VFS.
func (d dataSyncFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	return withDataSync(d.VFS.OpenWriter(dir, name))
}

func withDataSync(f types.WritableFile, err error) (types.WritableFile, error) {
	if file, ok := f.(osFile); ok && err == nil {
		return &dataSyncFile{osFile: file}, nil
	}
	return f, err
}

// osFile is an *os.File, or a type that embeds one.
type osFile interface {
	types.WritableFile
	syscall.Conn
	Name() string
}

// dataSyncFile is the segment that raft-wal appends to, from one goroutine at a time.
type dataSyncFile struct {
	osFile
	synced bool
}

// Sync implements types.WritableFile. The first call is raft-wal's own, which also syncs the directory
// of a new file.
func (f *dataSyncFile) Sync() error {
	if !f.synced {
		f.synced = true
		return f.osFile.Sync()
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var failure error = syscall.EINTR
	for err == nil && failure == syscall.EINTR {
		err = raw.Control(func(fd uintptr) { failure = syscall.Fdatasync(int(fd)) })
	}
	if err == nil && failure != nil {
		return &os.PathError{Op: "sync", Path: f.Name(), Err: failure}
	}
	return err
}
