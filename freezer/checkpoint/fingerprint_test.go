package checkpoint

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestFingerprintShowsEveryChangeOfASparseFile(t *testing.T) {
	const size = 5*sumBlock + 100
	dir := t.TempDir()
	write := func(name string, at int64, data []byte) {
		t.Helper()
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE, 0o600)
		if err == nil {
			_, err = f.WriteAt(data, at)
			err = errors.Join(err, f.Truncate(size), f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	write("db", 2*sumBlock+5000, []byte{1})
	then, err := fingerprintOf(t.Context(), filepath.Join(dir, "db"), true)
	if err != nil {
		t.Fatal(err)
	}
	check := func() error {
		return checkFingerprints(t.Context(), []Fingerprint{then}, []Relocation{{then.Path, filepath.Join(dir, "copy")}})
	}
	write("copy", 0, make([]byte, size))
	write("copy", 3*sumBlock+5000, []byte{1})
	if err := check(); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("the same data in another block: got %v, want a refusal", err)
	}
	write("copy", 3*sumBlock+5000, []byte{0})
	write("copy", 2*sumBlock+5000, []byte{1})
	for _, at := range []int64{0, sumBlock - 1, 2 * sumBlock, size - 1} {
		if err := check(); err != nil {
			t.Fatalf("a copy without holes is refused: %v", err)
		}
		write("copy", at, []byte{7})
		if err := check(); !errors.Is(err, syscall.ESTALE) {
			t.Errorf("a change at %d: got %v, want a refusal", at, err)
		}
		write("copy", at, []byte{0})
	}
}

func TestTimeStandsForTheContentsOfALargeFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	if err := os.WriteFile(path, []byte("old"), 0o600); err != nil {
		t.Fatal(err)
	}
	then, err := fingerprintOf(t.Context(), path, false)
	if err == nil {
		err = checkFingerprints(t.Context(), []Fingerprint{then}, nil)
	}
	if err == nil {
		err = os.Chtimes(path, time.Time{}, time.Unix(1, 0))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := checkFingerprints(t.Context(), []Fingerprint{then}, nil); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("got %v, want a refusal", err)
	}
}
