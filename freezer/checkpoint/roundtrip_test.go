package checkpoint

import (
	"context"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestRestartedJobContinuesWhereItWas(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count", "600")
	file, r := j.save(t)
	before := j.lines()
	job := restart(t, Plan{File: file})
	status, err := job.Wait()
	if err != nil || status.ExitStatus() != 7 {
		t.Fatalf("got exit status %d, error %v; want 7", status.ExitStatus(), err)
	}
	after := j.lines()
	if len(after) != 600 || strings.Join(after[:len(before)], "\n") != strings.Join(before, "\n") {
		t.Errorf("got %d lines before the checkpoint and %d at the end, want 600 that begin with the same lines:\n%s", len(before), len(after), strings.Join(after, "\n"))
	}
	if r.Manifest.Root != j.pid() || len(r.Manifest.Processes) != 1 || r.Manifest.Processes[0].Start == 0 {
		t.Errorf("got the processes %+v in the manifest, want only %d", r.Manifest.Processes, j.pid())
	}
}

func TestContextFileCanHaveAnyPath(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	dir := filepath.Join(t.TempDir(), "caf\xe9") // not UTF-8
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	j := startRole(t, "count", "600")
	file, _ := j.save(t, func(o *Order) { o.File = filepath.Join(dir, "\xe9.ckpt") })
	job := restart(t, Plan{File: file})
	if status, err := job.Wait(); err != nil || status.ExitStatus() != 7 {
		t.Errorf("got exit status %d, error %v; want 7", status.ExitStatus(), err)
	}
}

func TestJobRunsOnAfterACheckpoint(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, r := j.save(t, func(o *Order) { o.Signal = 0 })
	j.awaitProgress(t)
	if r.Pause <= 0 {
		t.Error("the report has no Pause")
	}
	j.kill()
	at := j.number()
	restart(t, Plan{File: file})
	j.await(t, "the restarted job to count", func() bool { return j.number() != at })
}

var roundTrip = flag.Int("roundtrip", 100, "memory of the process in TestMemoryComesBack, in megabytes")

func TestMemoryComesBack(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "sums", strconv.Itoa(*roundTrip))
	file, r := j.save(t)
	if r.Size < int64(*roundTrip)<<20 {
		t.Errorf("got a file of %d bytes for %d MB of random memory, want a larger one", r.Size, *roundTrip)
	}
	restart(t, Plan{File: file})
	j.awaitProgress(t)
	seen := map[string]bool{}
	for _, line := range j.lines() {
		seen[strings.Fields(line)[1]] = true
	}
	if len(seen) != 1 {
		t.Errorf("got the checksums %v, want always the same one", seen)
	}
}

func TestPreflight(t *testing.T) {
	if err := needCRIU(t).Preflight(context.Background()); err != nil {
		t.Fatal(err)
	}
}

func TestSecondRestartIsATemporaryError(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, _ := j.save(t)
	restart(t, Plan{File: file})
	_, err := Restart(context.Background(), Plan{File: file})
	var e *Error
	if !errors.As(err, &e) || e.Class != Temp || !errors.Is(err, syscall.EBUSY) {
		t.Errorf("second restart: got error %v, want a temporary one with %v", err, syscall.EBUSY)
	}
	j.awaitProgress(t)
}

func TestNewPIDsAllowTwoRestartsAtOnce(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count", "600")
	file, _ := j.save(t)
	a, b := restart(t, Plan{File: file, NewPIDs: true}), restart(t, Plan{File: file, NewPIDs: true})
	for _, job := range []*Job{a, b} {
		if status, err := job.Wait(); err != nil || status.ExitStatus() != 7 {
			t.Errorf("got exit status %d, error %v; want 7", status.ExitStatus(), err)
		}
	}
	if n := len(j.lines()); n < 601 {
		t.Errorf("the two jobs wrote %d lines together, want more than 600", n)
	}
	_ = os.Remove(file)
}

func TestEndedJobLeavesNoDescriptorOpen(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, _ := j.save(t)
	for _, newPIDs := range []bool{false, true} {
		job := restart(t, Plan{File: file, NewPIDs: newPIDs})
		if err := job.Signal(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		if status, err := job.Wait(); err != nil || status.Signal() != syscall.SIGKILL {
			t.Fatalf("got the status %#x, error %v; want SIGKILL", status, err)
		}
		if newPIDs {
			testwait.Until(t, "the stage's socket to be closed", func() bool {
				_, err := job.stage.socket.Stat()
				return errors.Is(err, os.ErrClosed)
			})
		} else if job.root.WithHandle(func(uintptr) {}) == nil {
			t.Error("the pidfd of the job is still open")
		}
	}
}

// If a job's lock was suspended at the checkpoint, the lock is kept for this job. Restart then
// refuses the checkpoint file, unless the caller sets Plan.Suspended.
func TestSuspendedJobIsNotRestartedWithoutItsLock(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	j := startRole(t, "count")
	file, _ := j.save(t, func(o *Order) {
		o.Locks, o.Suspended = []Lock{{Name: "job1", Fence: 7}}, true
	})
	_, err := Restart(context.Background(), Plan{File: file, CRIU: needCRIU(t)})
	var e *Error
	if !errors.Is(err, ErrSuspended) || !errors.As(err, &e) || e.Errno != syscall.ENOLCK || !strings.Contains(err.Error(), "the lock job1 is kept for this job") {
		t.Fatalf("got error %v, want %v with errno %v", err, ErrSuspended, syscall.ENOLCK)
	}
	checkNoPrivateDirs(t, j.dir)
	restart(t, Plan{File: file, Suspended: true})
	j.awaitProgress(t)
}
