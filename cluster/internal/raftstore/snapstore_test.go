package raftstore

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestSnapshotsAreChecked flips bits of a snapshot and of its metadata, and truncates both. The
// snapshot is then read as it was written, or not at all. Only fields that are never used may
// differ.
func TestSnapshotsAreChecked(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, 3, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	s := &checkedSnapshots{FileSnapshotStore: files, dir: filepath.Join(dir, snapshotDir)}
	servers := raft.Configuration{Servers: []raft.Server{{ID: "a1", Address: "10.0.0.1:1753"}, {Suffrage: raft.Nonvoter, ID: "b2", Address: "10.0.0.2:1753"}}}
	_, trans := raft.NewInmemTransport("")
	sink, err := s.Create(1, 1205, 7, servers, 1100, trans)
	if err != nil {
		t.Fatal(err)
	}
	const table = "the table"
	if _, err := sink.Write([]byte(table)); err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
	// first returns the snapshot that Raft would start from, or nil.
	first := func() (*raft.SnapshotMeta, string, error) {
		all, err := s.List()
		if err != nil {
			return nil, "", err
		}
		for _, m := range all {
			if meta, r, err := s.Open(m.ID); err == nil {
				b, err := io.ReadAll(r)
				_ = r.Close()
				if meta.Size != int64(len(b)) {
					t.Errorf("got %d bytes, want %d as the metadata say", len(b), meta.Size)
				}
				return m, string(b), err
			}
		}
		return nil, "", nil
	}
	whole, text, err := first()
	if err != nil || whole == nil || text != table {
		t.Fatalf("got snapshot %+v, %q, %v; want %q", whole, text, err, table)
	}
	for _, name := range []string{metaFile, stateFile} {
		path := filepath.Join(dir, snapshotDir, whole.ID, name)
		sound, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		accepted := 0
		for i := 0; i < len(sound)*8; i += 5 { // at least one bit of every byte, and each bit position in turn
			bad := bytes.Clone(sound)
			bad[i/8] ^= 1 << (i % 8)
			if err := os.WriteFile(path, bad, 0o600); err != nil {
				t.Fatal(err)
			}
			m, text, err := first()
			if err != nil {
				t.Fatal(err)
			}
			if m == nil {
				continue
			}
			accepted++
			same := m.Index == whole.Index && m.Term == whole.Term && m.ConfigurationIndex == whole.ConfigurationIndex && text == table &&
				m.Version == whole.Version && len(m.Configuration.Servers) == 2 && m.Configuration.Servers[0] == servers.Servers[0] && m.Configuration.Servers[1] == servers.Servers[1]
			if !same {
				t.Errorf("bit %d of %s flipped: got %+v, %q; want no change or no snapshot", i, name, m, text)
			}
		}
		if name == stateFile && accepted > 0 || accepted > len(sound)*8/5/2 {
			t.Errorf("%s: the snapshot was accepted after %d of the single-bit changes, want fewer", name, accepted)
		}
		// A truncated file is refused.
		for n := 0; n < len(sound); n += 3 {
			if err := os.WriteFile(path, sound[:n], 0o600); err != nil {
				t.Fatal(err)
			}
			if m, _, err := first(); m != nil || err != nil {
				if name == metaFile && strings.TrimSpace(string(sound[n:])) == "" {
					continue
				}
				t.Errorf("%s cut to %d bytes: got %+v, %v; want no snapshot", name, n, m, err)
			}
		}
		if err := os.WriteFile(path, sound, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDamagedMetadataSayWhatIsWrong(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, 3, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	s := &checkedSnapshots{FileSnapshotStore: files, dir: filepath.Join(dir, snapshotDir)}
	_, trans := raft.NewInmemTransport("")
	sink, err := s.Create(1, 1205, 7, raft.Configuration{}, 1100, trans)
	if err == nil {
		err = sink.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(s.dir, sink.ID(), metaFile)
	sound, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ from, to, want string }{
		{fmt.Sprint(`"Size":`, sumSize), `"Size":99`, fmt.Sprintf("a size of 99 bytes, but %s has %d", stateFile, sumSize)},
		{`"Term":7`, `"Term":8`, "the checksum is wrong"},
	} {
		if err := os.WriteFile(path, bytes.Replace(sound, []byte(c.from), []byte(c.to), 1), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, _, err := s.Open(sink.ID()); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("with %s: got %v, want %q", c.to, err, c.want)
		}
	}
}

// fullSink is a snapshot on a full disk: Close and Cancel fail.
type fullSink struct{ raft.SnapshotSink }

// Close implements raft.SnapshotSink.
func (fullSink) Close() error { return syscall.ENOSPC }

// Cancel implements raft.SnapshotSink.
func (fullSink) Cancel() error { return syscall.ENOSPC }

// TestFailedSnapshotsLeaveNothing has Close and Cancel of a snapshot fail. Its files are
// removed all the same, so the disk space is free again.
func TestFailedSnapshotsLeaveNothing(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStoreWithLogger(dir, 3, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	s := &checkedSnapshots{FileSnapshotStore: files, dir: filepath.Join(dir, snapshotDir)}
	_, trans := raft.NewInmemTransport("")
	for name, end := range map[string]func(raft.SnapshotSink) error{"close": raft.SnapshotSink.Close, "cancel": raft.SnapshotSink.Cancel} {
		sink, err := s.Create(1, 1205, 7, raft.Configuration{}, 1100, trans)
		if err != nil {
			t.Fatal(err)
		}
		full := sink.(*syncingSink)
		full.SnapshotSink = fullSink{full.SnapshotSink}
		if err := end(full); err != syscall.ENOSPC {
			t.Errorf("%s: got %v, want %v", name, err, syscall.ENOSPC)
		}
		if left, err := os.ReadDir(s.dir); err != nil || len(left) > 0 {
			t.Errorf("%s: got files %v, %v; want none", name, left, err)
		}
	}
}
