package raftstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// The message about damage tells the operator to give the data up. It must not appear if only the
// host is in trouble.
func TestTroubleOfTheHostIsNotCalledDamage(t *testing.T) {
	for _, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EROFS, syscall.EMFILE, syscall.EACCES} {
		err := openError(LogFile, &fs.PathError{Op: "open", Path: LogFile, Err: errno})
		if !errors.Is(err, errno) || strings.Contains(err.Error(), "damaged") {
			t.Errorf("got %q, want %q without a word about damage", err, errno)
		}
	}
	if err := openError(LogFile, errors.New("checksum error")); !strings.Contains(err.Error(), "damaged") {
		t.Errorf("got %q, want that the file is damaged", err)
	}
}

// Root may open every file, so a loop of symbolic links stands in for a file of another user.
func TestSnapshotThatCannotBeOpenedIsNamed(t *testing.T) {
	for _, c := range []struct {
		name     string
		from, to uint64 // the entries in the log; the snapshots end with the entries 10 and 20
		blocked  int    // which snapshot cannot be opened
		refused  bool
	}{
		{"the log follows it", 21, 25, 1, true},
		{"the log ends before it", 5, 15, 1, true},
		{"the log replaces it", 5, 25, 1, false},
		{"a newer one replaces it", 21, 25, 0, false},
	} {
		for _, file := range []string{metaFile, stateFile} {
			t.Run(c.name+"/"+file, func(t *testing.T) {
				dir := t.TempDir()
				s, closeStores := mustOpen(t, dir, true)
				_, trans := raft.NewInmemTransport("")
				var ids []string
				for _, index := range []uint64{10, 20} {
					sink, err := s.Snapshot.Create(1, index, 1, raft.Configuration{}, 1, trans)
					must(t, err)
					must(t, sink.Close())
					ids = append(ids, sink.ID())
				}
				must(t, s.Log.StoreLogs(numbered(c.from, c.to, 8)))
				closeStores()
				path := filepath.Join(dir, snapshotDir, ids[c.blocked], file)
				must(t, os.Remove(path))
				must(t, os.Symlink(file, path))

				_, closeAgain, err := openIn(dir, true)
				if err == nil {
					must(t, closeAgain())
				}
				switch {
				case !c.refused:
					must(t, err)
				case !errors.Is(err, syscall.ELOOP) || !strings.Contains(err.Error(), path) || strings.Contains(err.Error(), "damaged"):
					t.Errorf("got %v, want the kernel's error for %s without a word about damage", err, path)
				}
			})
		}
	}
}
