package backup

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

var (
	update = flag.Bool("update", false, "write testdata/v1.backup again")
	header = Header{Cluster: strings.Repeat("ab", 16), Node: "n1", Version: "1.0.0", Time: time.Unix(1_800_000_000, 0).UTC()}
)

func sample(tb testing.TB) (*fsm.Machine, []byte) {
	tb.Helper()
	m := fsm.New()
	m.Apply(schema.Entry{Now: 10, Proposals: []schema.Proposal{
		{Command: schema.UseFormat{Format: schema.FormatPauses}},
		{Command: schema.Acquire{Owner: "ann", Locks: []string{"caf\xe9"}}},
		{Command: schema.Pause{Name: "db/"}},
	}})
	var b bytes.Buffer
	if err := Write(&b, header, m.Snapshot()); err != nil {
		tb.Fatal(err)
	}
	return m, b.Bytes()
}

func TestStoredBackupStillOpens(t *testing.T) {
	want, b := sample(t)
	if *update {
		if err := os.WriteFile("testdata/v1.backup", b, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	h, got, err := Load("testdata/v1.backup")
	if err != nil || h != header || got.Digest() != want.Digest() {
		t.Errorf("got %+v, %v; want the header and the table that were saved", h, err)
	}
}

func TestEveryChangeOfABackupIsRefused(t *testing.T) {
	_, whole := sample(t)
	for i := range whole {
		flipped := slices.Clone(whole)
		flipped[i] ^= 1
		for _, b := range [][]byte{whole[:i], flipped, append(slices.Clone(whole), whole[:i+1]...)} {
			if _, _, err := Read(bytes.NewReader(b)); err == nil {
				t.Fatalf("a file that was changed at byte %d was read", i)
			}
		}
	}
	later := bytes.Replace(whole[:len(whole)-sha256.Size], []byte("backup 1"), []byte("backup 2"), 1)
	for want, b := range map[string][]byte{
		"empty": nil, "not a backup": []byte("\ufefflockerd backup 1\n"), "compressed": []byte("\x1f\x8b\x08"), "checksum": whole[:len(whole)-1],
		"CRLF": bytes.ReplaceAll(whole, []byte("\n"), []byte("\r\n")), "later release": sealed(later),
	} {
		if _, _, err := Read(bytes.NewReader(b)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// sealed appends the checksum.
func sealed(b []byte) []byte {
	sum := sha256.Sum256(b)
	return append(slices.Clone(b), sum[:]...)
}

func FuzzRead(f *testing.F) {
	_, whole := sample(f)
	f.Add(whole[:len(whole)-sha256.Size])
	f.Add([]byte(magic))
	f.Fuzz(func(t *testing.T, b []byte) {
		for _, file := range [][]byte{b, sealed(b)} {
			if h, m, err := Read(bytes.NewReader(file)); err == nil {
				m.Recover(1, 1)
				if id := datadir.SuccessorID(h.Cluster, header.Time); m.Check() != nil || !datadir.Related(id, h.Cluster) {
					t.Errorf("an accepted backup gives the cluster %s, and a table with the error %v", id, m.Check())
				}
			}
		}
	})
}

func TestRestoreRefusesDirectoriesWithOtherData(t *testing.T) {
	m, _ := sample(t)
	restore := func(dir string) error { return Restore(dir, header, m.Snapshot(), time.Minute) }
	for want, prepare := range map[string]func(dir string) error{
		"not a lockerd data directory": func(dir string) error { return os.WriteFile(filepath.Join(dir, "notes"), nil, 0o600) },
		"has the data of a server": func(dir string) error {
			id, err := datadir.Open(dir)
			if err != nil {
				return err
			}
			return id.Begin("server", header.Cluster)
		},
		"is in use": func(dir string) error {
			id, err := datadir.Open(dir)
			if err != nil {
				return err
			}
			unlock, err := id.Lock()
			t.Cleanup(unlock)
			return err
		},
	} {
		dir := t.TempDir()
		if err := prepare(dir); err != nil {
			t.Fatal(err)
		}
		if err := restore(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
		if _, err := os.Stat(filepath.Join(dir, datadir.SeedFile)); err == nil {
			t.Errorf("%s: the backup was written all the same", want)
		}
	}
	dir := filepath.Join(t.TempDir(), "new")
	if _, err := OpenSurvivor(dir, 0); err == nil || !strings.Contains(err.Error(), "cannot find the data") {
		t.Errorf("a recovery without data: got %v", err)
	}
	for range 2 { // until lockerd has started, a restore can be repeated
		if err := restore(dir); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := OpenSurvivor(dir, 0); err == nil || !strings.Contains(err.Error(), "start lockerd") {
		t.Errorf("a recovery after a restore: got %v", err)
	}
}
