package checkpoint

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// If the signal cannot be sent, the checkpoint fails, the file stays, and the job runs on. A
// process that has ended needs no signal.
func TestUnsentSignalIsAnError(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	for _, tt := range []struct {
		name    string
		call    uint32
		errno   syscall.Errno
		isError bool
	}{
		{"no descriptor", unix.SYS_PIDFD_OPEN, syscall.EMFILE, true},
		{"no permission", unix.SYS_PIDFD_SEND_SIGNAL, syscall.EPERM, true},
		{"process has ended", unix.SYS_PIDFD_OPEN, syscall.ESRCH, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			j := startRole(t, "count")
			o := Order{Target: Tree(j.pid()), File: j.path("job.ckpt"), Signal: syscall.SIGABRT, NoSync: true, CRIU: c}
			o.Safe = func(*Manifest) error {
				failSystemCall(t, tt.call, tt.errno)
				failSystemCall(t, unix.SYS_KILL, tt.errno) // the fallback
				return nil
			}
			result := make(chan error)
			go func() { // the filter ends with this goroutine's thread
				defer close(result)
				_, err := Checkpoint(t.Context(), o)
				result <- err
			}()
			err := <-result
			if !tt.isError && err != nil {
				t.Errorf("got error %v, want none", err)
			}
			if tt.isError && (!errors.Is(err, tt.errno) || !strings.Contains(err.Error(), "the file is complete")) {
				t.Errorf("got error %v, want %q and that the file is complete", err, tt.errno)
			}
			if _, err := os.Stat(o.File); err != nil {
				t.Error(err)
			}
			j.awaitProgress(t)
		})
	}
}
