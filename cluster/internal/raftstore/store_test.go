package raftstore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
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

// dirWithSnapshots returns a data directory and the directories of its two snapshots, which end
// with the entries 10 and 20. Its log has the entries first to last.
func dirWithSnapshots(t *testing.T, first, last uint64) (dir string, snapshots []string) {
	t.Helper()
	dir = t.TempDir()
	s, closeStores := mustOpen(t, dir, true)
	defer closeStores()
	_, trans := raft.NewInmemTransport("")
	for _, index := range []uint64{10, 20} {
		sink, err := s.Snapshot.Create(1, index, 1, raft.Configuration{}, 1, trans)
		must(t, err)
		must(t, sink.Close())
		snapshots = append(snapshots, filepath.Join(dir, snapshotDir, sink.ID()))
	}
	must(t, s.Log.StoreLogs(numbered(first, last, 8)))
	return dir, snapshots
}

func TestDamagedSnapshotAfterTheLogIsNamed(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"overwritten": func(path string) error { return os.WriteFile(path, []byte("rubbish"), 0o600) },
		"removed":     os.Remove,
	} {
		for _, file := range []string{metaFile, stateFile} {
			for lastEntry, named := range map[uint64]bool{19: true, 20: false} {
				t.Run(fmt.Sprintf("%s %s, log up to %d", file, name, lastEntry), func(t *testing.T) {
					dir, snapshots := dirWithSnapshots(t, 5, lastEntry)
					must(t, damage(filepath.Join(snapshots[1], file)))

					var log strings.Builder
					ignore := func(bool) error { return nil }
					s, closeStores, err := Open(Options{Dir: dir, Log: hclog.New(&hclog.LoggerOptions{Output: &log}), Bolt: true, SetMoved: ignore, AllowSegments: ignore})
					must(t, err)
					must(t, closeStores())
					var want []string
					if named {
						want = snapshots[1:]
					}
					if !slices.Equal(s.Skipped, want) || strings.Contains(log.String(), "skipped a damaged snapshot") != named {
						t.Errorf("got %q and the log %q, want %q in both", s.Skipped, &log, want)
					}
				})
			}
		}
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
				dir, snapshots := dirWithSnapshots(t, c.from, c.to)
				path := filepath.Join(snapshots[c.blocked], file)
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
