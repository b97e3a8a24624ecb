package raftstore

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/jepsen/disk"
)

// openIn opens the stores in dir, with the log in raft.db or in segments.
func openIn(dir string, bolt bool) (*Stores, func() error, error) {
	return Open(Options{Dir: dir, ID: "x", Log: hclog.NewNullLogger(), Bolt: bolt, SetMoved: func(bool) error { return nil }, AllowSegments: func(bool) error { return nil }})
}

func mustOpen(t testing.TB, dir string, bolt bool) (*Stores, func()) {
	t.Helper()
	s, closeStores, err := openIn(dir, bolt)
	if err != nil {
		t.Fatal(err)
	}
	return s, func() {
		if err := closeStores(); err != nil {
			t.Fatal(err)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// numbered returns entries whose data depends on their index.
func numbered(from, to uint64, size int) (list []*raft.Log) {
	for i := from; i <= to; i++ {
		list = append(list, &raft.Log{Index: i, Term: 1, Data: bytes.Repeat(binary.BigEndian.AppendUint64(nil, i), size/8), AppendedAt: time.Unix(1_900_000_000, 0)})
	}
	return list
}

// wantNumbered checks that a log has exactly these entries.
func wantNumbered(t testing.TB, log raft.LogStore, from, to uint64, size int) {
	t.Helper()
	first, err := log.FirstIndex()
	must(t, err)
	last, err := log.LastIndex()
	must(t, err)
	if first != from || last != to {
		t.Fatalf("the log has the entries %d to %d, want %d to %d", first, last, from, to)
	}
	var l raft.Log
	for _, gone := range []uint64{from - 1, to + 1} {
		if err := log.GetLog(gone, &l); !errors.Is(err, raft.ErrLogNotFound) {
			t.Fatalf("entry %d: got %+v, %v; want %v", gone, l, err, raft.ErrLogNotFound)
		}
	}
	for _, want := range numbered(from, to, size) {
		if err := log.GetLog(want.Index, &l); err != nil || !sameLog(&l, want) {
			t.Fatalf("entry %d: got %+v, %v", want.Index, l, err)
		}
	}
}

// TestLogMovesBothWays moves a log to segments and back. After each move, the log has all its
// entries, and a new entry can be appended.
func TestLogMovesBothWays(t *testing.T) {
	dir := sampleDir(t)
	last := uint64(len(sampleLog))
	for i, bolt := range []bool{false, false, true, true, false} {
		s, closeStores := mustOpen(t, dir, bolt)
		for _, want := range sampleLog {
			if err := readEntry(s, want); !errors.Is(err, errUnharmed) {
				t.Fatalf("step %d: %v", i, err)
			}
		}
		if got, err := s.Log.LastIndex(); err != nil || got != last {
			t.Fatalf("step %d: the log ends with entry %d, %v; want %d", i, got, err, last)
		}
		if v, err := s.Stable.GetUint64([]byte("CurrentTerm")); err != nil || v != 1<<40 {
			t.Fatalf("step %d: got term %d, %v", i, v, err)
		}
		last++
		must(t, s.Log.StoreLogs(numbered(last, last, 8)))
		closeStores()
		if _, err := os.Stat(filepath.Join(dir, SegmentDir)); errors.Is(err, os.ErrNotExist) != bolt {
			t.Errorf("step %d: the directory of the segments: %v", i, err)
		}
	}
}

// TestSegmentsSupportRaftsOperations does to a log what Raft does: it appends, deletes both ends, and
// begins again after a snapshot. After each step, the log is opened again.
func TestSegmentsSupportRaftsOperations(t *testing.T) {
	testenv.Slow(t)
	for _, bolt := range []bool{true, false} {
		t.Run(fmt.Sprint("bolt=", bolt), func(t *testing.T) {
			dir := t.TempDir()
			const size = 64 << 10 // so that there are several segments
			for i, step := range []struct {
				do          func(raft.LogStore) error
				first, last uint64
			}{
				{func(l raft.LogStore) error { return l.StoreLogs(numbered(1, 600, size)) }, 1, 600},
				{func(l raft.LogStore) error { return l.DeleteRange(1, 300) }, 301, 600},
				{func(l raft.LogStore) error { return l.DeleteRange(590, 600) }, 301, 589},
				{func(l raft.LogStore) error { return l.StoreLogs(numbered(590, 595, size)) }, 301, 595},
				{func(l raft.LogStore) error { return l.DeleteRange(301, 595) }, 0, 0},
				{func(l raft.LogStore) error { return l.StoreLogs(numbered(10_000, 10_001, size)) }, 10_000, 10_001},
			} {
				s, closeStores := mustOpen(t, dir, bolt)
				if err := step.do(s.Log); err != nil {
					t.Fatalf("step %d: %v", i, err)
				}
				if step.first != 1 { // a log may begin after entry 1 only if a snapshot covers the earlier entries
					sink, err := s.Snapshot.Create(1, max(step.first, 1_000)-1, uint64(i), raft.Configuration{}, 1, nil)
					must(t, err)
					must(t, sink.Close())
				}
				closeStores()
				s, closeStores = mustOpen(t, dir, bolt)
				if step.first > 0 {
					wantNumbered(t, s.Log, step.first, step.last, size)
				} else if last, err := s.Log.LastIndex(); last != 0 || err != nil {
					t.Fatalf("step %d: the log ends with entry %d, %v; want none", i, last, err)
				}
				closeStores()
			}
		})
	}
}

// TestFullSegmentIsFollowedByANewOne opens a log whose last segment is full. That happens if the
// process ends after the append that fills a segment, and before the list has the next segment.
func TestFullSegmentIsFollowedByANewOne(t *testing.T) {
	dir := t.TempDir()
	list := filepath.Join(dir, SegmentDir, segmentList)
	const size = segmentSize/4 + 100 // four entries fill a segment
	last := uint64(0)
	for range 3 {
		s, closeStores := mustOpen(t, dir, false)
		before, err := os.ReadFile(list)
		must(t, err)
		for range 4 {
			last++
			must(t, s.Log.StoreLogs(numbered(last, last, size)))
		}
		closeStores()
		must(t, os.WriteFile(list, before, 0o600)) // raft-wal may have added the next segment
	}
	s, closeStores := mustOpen(t, dir, false)
	defer closeStores()
	wantNumbered(t, s.Log, 1, last, size)
}

// tailOf returns the path of the last segment.
func tailOf(t testing.TB, dir string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, SegmentDir, "*.wal"))
	if err != nil || len(files) == 0 {
		t.Fatalf("found no segment: %v", err)
	}
	return files[len(files)-1]
}

// TestDamagedSegmentsAreRefused flips a bit in each byte of a log, one at a time. It also replaces
// the end of the log with zeros, from many offsets. If a damaged log still opens, it must have all
// entries. Only after a power failure (powerFailed) may the last append be missing.
func TestDamagedSegmentsAreRefused(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	s, closeStores := mustOpen(t, dir, false)
	const last = 6
	for i := uint64(1); i <= last; i += 2 {
		must(t, s.Log.StoreLogs(numbered(i, i+1, 80)))
	}
	closeStores()
	path, end := tailOf(t, dir), filepath.Join(dir, SegmentDir, endFile)
	whole, err := os.ReadFile(path)
	must(t, err)
	whole = bytes.TrimRight(whole, "\x00")
	const keep = 4096 // a small file makes the test fast
	check := func(what string, b []byte, powerFailed bool) {
		t.Helper()
		must(t, os.WriteFile(path, append(b, make([]byte, keep)...), 0o600))
		if powerFailed {
			must(t, os.Truncate(end, 0))
		}
		s, closeStores, err := openIn(dir, false)
		if err != nil {
			if !strings.Contains(err.Error(), "is damaged") || strings.Contains(err.Error(), "\n") {
				t.Errorf("%s: got error %v, want one line with is damaged", what, err)
			}
			return
		}
		defer func() { must(t, closeStores()) }()
		got, err := s.Log.LastIndex()
		must(t, err)
		if got != last && !(powerFailed && got == last-2) {
			t.Errorf("%s, power failed: %v: the log ends with entry %d, want %d", what, powerFailed, got, last)
		}
		if got > 0 {
			wantNumbered(t, s.Log, 1, got, 80)
		}
	}
	for _, powerFailed := range []bool{false, true} {
		sum, err := os.ReadFile(end)
		must(t, err)
		for i := range whole {
			b := bytes.Clone(whole)
			b[i] ^= 1 << (i % 8)
			check(fmt.Sprintf("byte %d of %d", i, len(whole)), b, powerFailed)
			must(t, os.WriteFile(end, sum, 0o600))
		}
	}
	for size := 0; size < len(whole); size += 5 {
		check(fmt.Sprintf("cut to %d of %d bytes", size, len(whole)), bytes.Clone(whole[:size]), false)
	}
}

// TestMissingSegmentsAreNoticed removes the directory with the segments and their list.
func TestMissingSegmentsAreNoticed(t *testing.T) {
	dir := t.TempDir()
	_, closeStores := mustOpen(t, dir, false)
	closeStores()
	must(t, os.RemoveAll(filepath.Join(dir, SegmentDir)))
	_, _, err := Open(Options{Dir: dir, ID: "x", Log: hclog.NewNullLogger(), Moved: true})
	if err == nil || !strings.Contains(err.Error(), "is gone") || !strings.Contains(err.Error(), "put it back") {
		t.Errorf("got %v, want an error that says that the log is gone", err)
	}
}

// TestFailedMoveLosesNothing moves a log from segments back to raft.db, and makes SetMoved fail.
func TestFailedMoveLosesNothing(t *testing.T) {
	dir := sampleDir(t)
	_, closeStores := mustOpen(t, dir, false)
	closeStores()
	full := errors.New("the disk is full")
	_, _, err := Open(Options{
		Dir: dir, ID: "x", Log: hclog.NewNullLogger(), Bolt: true, Moved: true,
		SetMoved: func(bool) error { return full }, AllowSegments: func(bool) error { return nil },
	})
	if !errors.Is(err, full) {
		t.Errorf("got %v, want %v", err, full)
	}
	s, closeStores := mustOpen(t, dir, false)
	defer closeStores()
	for _, want := range sampleLog {
		if err := readEntry(s, want); !errors.Is(err, errUnharmed) {
			t.Error(err)
		}
	}
}

const (
	moveVariable = "RAFTSTORE_TEST_MOVE" // the directory whose log the test program moves
	cutsVariable = "RAFTSTORE_CUTS"      // number of power failures in TestPowerFailsDuringTheMove
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(moveVariable); dir != "" {
		fmt.Println("begin")
		if _, _, err := openIn(dir, os.Getenv("BOLT") != ""); err != nil {
			fmt.Println(err)
		}
		fmt.Println("end")
		select {} // do not close anything
	}
	os.Exit(m.Run())
}

// TestPowerFailsDuringTheMove moves a log to segments and back. At random moments the power
// fails, and all that was not synced is lost. The log is whole each time.
func TestPowerFailsDuringTheMove(t *testing.T) {
	testenv.NeedRoot(t, "only root can mount")
	cuts := 20
	if v := os.Getenv(cutsVariable); v != "" {
		var err error
		cuts, err = strconv.Atoi(v)
		must(t, err)
	}
	d, err := disk.New(t.TempDir(), "d")
	must(t, err)
	defer func() { must(t, d.Close()) }()
	dir := filepath.Join(d.Dir, "data")
	must(t, os.Mkdir(dir, 0o700))
	const last, size = 300, 4096
	s, closeStores := mustOpen(t, dir, true)
	must(t, s.Log.StoreLogs(numbered(1, last, size)))
	must(t, s.Stable.SetUint64([]byte("CurrentTerm"), 7))
	closeStores()

	move := func(bolt bool, after time.Duration) (took time.Duration) {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), moveVariable+"="+dir)
		if bolt {
			cmd.Env = append(cmd.Env, "BOLT=1")
		}
		out, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		in := bufio.NewScanner(out)
		in.Scan() // begin
		began := time.Now()
		if after == 0 {
			for in.Scan() && in.Text() != "end" {
				t.Errorf("the move failed: %s", in.Text())
			}
			took = time.Since(began)
		}
		time.Sleep(after)
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		must(t, d.PowerOff())
		must(t, d.PowerOn())
		return took
	}
	longest := max(move(false, 0), move(true, 0))
	bolt := true // true while the log is in raft.db
	for i := range cuts {
		move(!bolt, 1+rand.N(longest))
		bolt = i%4 < 2 // the next open finishes the move in two of four rounds, and otherwise undoes it
		s, closeStores := mustOpen(t, dir, bolt)
		wantNumbered(t, s.Log, 1, last, size)
		if v, err := s.Stable.GetUint64([]byte("CurrentTerm")); err != nil || v != 7 {
			t.Fatalf("cut %d: got term %d, %v", i, v, err)
		}
		closeStores()
	}
}

// countedFiles counts the fsyncs of the segments.
type countedFiles struct {
	types.VFS
	syncs int
}

type countedFile struct {
	types.WritableFile
	files *countedFiles
}

func (c *countedFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := c.VFS.Create(dir, name, size)
	return countedFile{f, c}, err
}

func (f countedFile) Sync() error {
	f.files.syncs++
	return f.WritableFile.Sync()
}

// TestAppendNeedsOneSync counts the fsyncs of appends with one entry and with many.
func TestAppendNeedsOneSync(t *testing.T) {
	dir := t.TempDir()
	files := &countedFiles{VFS: fs.New()}
	s, err := openSegmentsOn(files, dir, &segmentMeta{path: filepath.Join(dir, segmentList), deferred: &types.PersistentState{}}, hclog.NewNullLogger())
	must(t, err)
	const appends = 50
	next := uint64(1)
	for i := range uint64(appends) {
		must(t, s.StoreLogs(numbered(next, next+i, 80)))
		next += i + 1
	}
	must(t, s.Close())
	if files.syncs != appends {
		t.Errorf("%d appends took %d fsyncs, want one for each", appends, files.syncs)
	}
}
