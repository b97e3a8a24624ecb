package runner

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Several lockersh on a host can share a lock, so listen tries several socket names. With
// --checkpoint, the lock is exclusive, and there is only one name. If that name stays in use,
// its lockersh belongs to another cluster, and listenAlone fails.
func TestListenFindsAFreeSocketName(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "made")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	// Every user who can open the directory can flock it. This must not block listen.
	locked, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer locked.Close()
	if err := unix.Flock(int(locked.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	first, err := listenAlone(dir, "a/b", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	shared, err := listen(dir, "a/b", maxSockets)
	if err != nil {
		t.Fatal(err)
	}
	defer shared.Close()
	for l, want := range map[string]string{first.Addr().String(): "a%2Fb.checkpoint", shared.Addr().String(): "a%2Fb.checkpoint.2"} {
		if l != filepath.Join(dir, want) {
			t.Errorf("got the socket %s, want %s", l, filepath.Join(dir, want))
		}
	}
	if l, err := listenAlone(dir, "a/b", time.Millisecond); err == nil || !strings.Contains(err.Error(), "in another cluster") {
		t.Errorf("listenAlone at a socket in use: got %v, error %v; want an error about another cluster", l, err)
	}
	got := make(chan error)
	go func() {
		l, err := listenAlone(dir, "a/b", time.Minute)
		if err == nil {
			err = l.Close()
		}
		got <- err
	}()
	first.SetUnlinkOnClose(false) // a killed process leaves its socket file behind
	_ = first.Close()
	if err := <-got; err != nil {
		t.Errorf("listenAlone after the other listener has closed: %v", err)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Error(err)
	}
}
