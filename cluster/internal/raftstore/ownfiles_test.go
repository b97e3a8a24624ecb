package raftstore

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func takeSnapshot(t *testing.T, s *Stores, index uint64) (id string) {
	t.Helper()
	_, trans := raft.NewInmemTransport("")
	sink, err := s.Snapshot.Create(1, index, 1, raft.Configuration{}, 1, trans)
	must(t, err)
	must(t, sink.Close())
	return sink.ID()
}

// fillStores returns the files that the next start needs.
func fillStores(t *testing.T, s *Stores, dir string, bolt bool) []string {
	t.Helper()
	must(t, s.Log.StoreLogs(numbered(1, 4, segmentSize/4+100))) // they fill a segment
	must(t, s.Log.StoreLogs(numbered(5, 6, 8)))
	takeSnapshot(t, s, 2)
	latest := filepath.Join(dir, snapshotDir, takeSnapshot(t, s, 3))
	paths, _ := filepath.Glob(filepath.Join(dir, SegmentDir, "*"))
	if !bolt && len(paths) != 4 {
		t.Fatalf("got %q, want two segments, their list and their end", paths)
	}
	return append(paths, filepath.Join(dir, LogFile), filepath.Join(latest, metaFile), filepath.Join(latest, stateFile))
}

func TestTouchedFilesAreNoLoss(t *testing.T) {
	for _, bolt := range []bool{false, true} {
		dir := t.TempDir()
		s, closeStores := mustOpen(t, dir, bolt)
		paths := fillStores(t, s, dir, bolt)
		for _, days := range []int{1, -1} { // the first change comes before any check
			for _, path := range paths {
				when := time.Now().AddDate(0, 0, days)
				must(t, os.Chtimes(path, when, when))
			}
			must(t, CheckFiles(s))
		}
		closeStores()
	}
}

// The file has grown since the last check, and the store's next writes would give it its size back.
func TestTruncatedFileIsALoss(t *testing.T) {
	for _, c := range []struct {
		bolt    bool
		pattern string
	}{
		{true, LogFile},
		{false, SegmentDir + "/*.wal"},
		{false, SegmentDir + "/" + segmentList},
		{false, snapshotDir + "/*/" + metaFile},
		{false, snapshotDir + "/*/" + stateFile},
	} {
		dir := t.TempDir()
		s, closeStores := mustOpen(t, dir, c.bolt)
		must(t, CheckFiles(s))
		must(t, s.Log.StoreLogs(numbered(1, 4, 1<<18)))
		takeSnapshot(t, s, 2)
		paths, err := filepath.Glob(filepath.Join(dir, c.pattern))
		must(t, err)
		info, err := os.Stat(paths[0])
		must(t, err)
		for _, size := range []int64{info.Size() / 4, info.Size()} {
			must(t, os.Truncate(paths[0], size))
			if err := CheckFiles(s); err == nil || !strings.Contains(err.Error(), paths[0]) {
				t.Errorf("%s has %d of %d bytes: got %v", c.pattern, size, info.Size(), err)
			}
		}
		closeStores()
	}
}

func TestDeletedAndReplacedFilesAreNoticed(t *testing.T) {
	for _, bolt := range []bool{false, true} {
		dir := t.TempDir()
		s, closeStores := mustOpen(t, dir, bolt)
		paths := fillStores(t, s, dir, bolt)
		for range 2 { // with the files that the stores have made, and with those that they have found
			for _, path := range paths {
				want := func(state string) {
					t.Helper()
					if err := CheckFiles(s); err == nil || !strings.Contains(err.Error(), path) {
						t.Errorf("%s is %s: got %v", path, state, err)
					}
				}
				must(t, CheckFiles(s))
				info, err := os.Stat(path)
				must(t, err)
				must(t, os.Rename(path, path+".away"))
				want("deleted")
				must(t, os.WriteFile(path, nil, 0o600))
				must(t, os.Truncate(path, info.Size()))
				must(t, os.Chtimes(path, info.ModTime(), info.ModTime().AddDate(0, 0, -1)))
				want("replaced")
				must(t, os.Rename(path+".away", path))
			}
			closeStores()
			s, closeStores = mustOpen(t, dir, bolt)
		}
		closeStores()
	}
}

// cp writes into the existing file, so the inode stays the same.
func TestOlderCopyOverAFileIsNoticed(t *testing.T) {
	for name, file := range map[string]func(dir string) string{
		"votes":   func(dir string) string { return filepath.Join(dir, LogFile) },
		"segment": func(dir string) string { return tailOf(t, dir) },
	} {
		dir := t.TempDir()
		s, closeStores := mustOpen(t, dir, false)
		write := func(n uint64) {
			must(t, s.Log.StoreLogs(numbered(n, n, 8)))
			must(t, s.Stable.SetUint64([]byte(TermKey), n))
		}
		write(1)
		old, err := os.ReadFile(file(dir))
		must(t, err)
		write(2)
		must(t, CheckFiles(s))
		must(t, os.WriteFile(file(dir), old, 0o600))
		for n := uint64(3); n < 5; n++ {
			must(t, s.Log.StoreLogs(numbered(n, n, 8)))
			if CheckFiles(s) == nil {
				t.Errorf("%s: no error after entry %d", name, n)
			}
		}
		closeStores()
	}
}

func TestOwnChangesOfFilesRaiseNoAlarm(t *testing.T) {
	for _, bolt := range []bool{false, true} {
		s, closeStores := mustOpen(t, t.TempDir(), bolt)
		stop, failure := make(chan struct{}), make(chan error)
		go func() {
			var err error
			for err == nil {
				select {
				case <-stop:
					failure <- CheckFiles(s)
					return
				default:
					err = CheckFiles(s)
				}
			}
			failure <- err
		}()
		for n := uint64(1); n < 80; n += 10 {
			must(t, s.Log.StoreLogs(numbered(n, n+9, 8)))
			must(t, s.Log.DeleteRange(n+5, n+9))
			must(t, s.Log.StoreLogs(numbered(n+5, n+9, 16)))
			must(t, s.Stable.SetUint64([]byte(TermKey), n))
			takeSnapshot(t, s, n+9)
			must(t, s.Log.DeleteRange(1, n+8+n/10%2))
		}
		close(stop)
		must(t, <-failure)
		closeStores()
	}
}
