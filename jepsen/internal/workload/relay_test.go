package workload

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == RelayCommand {
		_ = Relay(os.Args[2:], os.Stdin, os.Stdout) // DialRelay ignores the exit status
		return
	}
	testenv.Isolated(m).Run()
}

// If the node is down, the dial fails when the relay exits, and does not wait for its timeout.
func TestDialRelayNoticesThatTheRelayHasExited(t *testing.T) {
	t.Setenv("GORACE", "atexit_sleep_ms=0") // by default, the race detector delays the exit by a second
	var err error
	for range 30 { // on a busy machine, the relay may need longer than the timeout to start
		_, err = DialRelay(filepath.Join(t.TempDir(), "missing"))
		if errors.Is(err, errNotAccepted) && errors.Is(err, io.EOF) {
			return
		}
	}
	t.Errorf("got %v, want %v with %v", err, errNotAccepted, io.EOF)
}
