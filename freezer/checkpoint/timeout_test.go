package checkpoint

import (
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A lease delays an open(2) as the delegation of a lost NFS client does.
func TestRestoreThatWaitsForAFileCanBeTriedAgain(t *testing.T) {
	needCRIU(t)
	j := startScript(t, `(exec 3<>data; i=0; while sleep 0.05; do echo $((i += 1)); done); exit`)
	file, _ := j.save(t)
	j.kill()
	leased, err := os.Open(j.path("data"))
	if err == nil {
		defer leased.Close()
		_, err = unix.FcntlInt(leased.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	}
	if err != nil {
		t.Fatal(err)
	}
	_, err = Restart(t.Context(), Plan{File: file, Timeout: time.Second})
	if e, ok := errors.AsType[*Error](err); !ok || e.Class != Temp || e.Errno != syscall.ETIMEDOUT {
		t.Fatalf("got %v, want a timeout of the class temp", err)
	}
	closeAll(leased)
	restart(t, Plan{File: file})
	j.awaitProgress(t)
}
