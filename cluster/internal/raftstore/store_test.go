package raftstore

import (
	"errors"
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

// The message about damage tells the operator to discard the data. It must not appear for errors of
// the host, such as a full disk or a wrong owner.
func TestHostErrorsAreNotReportedAsDamage(t *testing.T) {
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

// dirWithSnapshots returns a data directory with the given log, and the directories of its two
// snapshots. They end with the entries 10 and 20, in the given term.
func dirWithSnapshots(t *testing.T, term uint64, log []*raft.Log) (dir string, snapshots []string) {
	t.Helper()
	dir = t.TempDir()
	s, closeStores := mustOpen(t, dir, true)
	defer closeStores()
	_, trans := raft.NewInmemTransport("")
	for _, index := range []uint64{10, 20} {
		sink, err := s.Snapshot.Create(1, index, term, raft.Configuration{}, 1, trans)
		must(t, err)
		must(t, sink.Close())
		snapshots = append(snapshots, filepath.Join(dir, snapshotDir, sink.ID()))
	}
	must(t, s.Log.StoreLogs(log))
	return dir, snapshots
}

func TestDamagedSnapshotIsNamedIfTheLogLacksItsEntries(t *testing.T) {
	overwrite := func(path string) error { return os.WriteFile(path, []byte("rubbish"), 0o600) }
	for _, c := range []struct {
		name      string
		term      uint64 // of the snapshots; the log's term is 1
		lastEntry uint64 // of the log
		damage    func(path string) error
		named     bool
	}{
		{"intact", 1, 19, func(string) error { return nil }, false},
		{"overwritten", 1, 19, overwrite, true},
		{"removed", 1, 19, os.Remove, true},
		{"the log replaces it", 1, 20, overwrite, false},
		{"the log is longer, but of an older term", 2, 25, overwrite, true},
	} {
		for _, file := range []string{metaFile, stateFile} {
			t.Run(c.name+"/"+file, func(t *testing.T) {
				dir, snapshots := dirWithSnapshots(t, c.term, numbered(5, c.lastEntry, 8))
				must(t, c.damage(filepath.Join(snapshots[1], file)))

				var log strings.Builder
				ignore := func(bool) error { return nil }
				s, closeStores, err := Open(Options{Dir: dir, Log: hclog.New(&hclog.LoggerOptions{Output: &log}), Bolt: true, SetMoved: ignore, AllowSegments: ignore})
				must(t, err)
				must(t, closeStores())
				var want []string
				if c.named {
					want = snapshots[1:]
				}
				_, warning, warned := strings.Cut(log.String(), "skipped a damaged snapshot")
				if !slices.Equal(s.Skipped, want) || warned != c.named || warned && !strings.Contains(warning, snapshots[1]) {
					t.Errorf("got %q and the log %q, want %q in both", s.Skipped, &log, want)
				}
			})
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
				dir, snapshots := dirWithSnapshots(t, 1, numbered(c.from, c.to, 8))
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

func TestStrayFilesAreIgnoredAndKept(t *testing.T) {
	dir := t.TempDir()
	s, closeStores := mustOpen(t, dir, false)
	must(t, s.Log.StoreLogs(numbered(1, 5, 8)))
	closeStores()
	var strays []string
	for _, below := range []string{".", SegmentDir, snapshotDir} {
		const segment = "00000000000000000001-0000000000000000"
		for _, name := range []string{"copy.wal", "._" + segment + ".wal", segment + " (1).wal", segment + ".wal~", "1-9.wal", ".DS_Store"} {
			strays = append(strays, filepath.Join(dir, below, name))
			must(t, os.WriteFile(strays[len(strays)-1], []byte("rubbish"), 0o600))
		}
	}
	s, closeStores = mustOpen(t, dir, false)
	defer closeStores()
	must(t, s.Log.GetLog(5, new(raft.Log)))
	for _, path := range strays {
		_, err := os.Stat(path)
		must(t, err)
	}
}
