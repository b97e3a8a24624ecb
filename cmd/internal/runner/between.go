package runner

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/transport"
)

// A saved job has read files that another job under its lock may have changed since. The cluster remembers only a few
// runs, so the runner that first learns of such a job writes NAME.between. A user removes that file to let the job continue.
//
// The cluster knows of saved jobs, and of the jobs in between, from the last runs of the lock. It keeps these runs for
// a limited number of locks.
//
// At each grant, lockersh asks for these runs. Each holder renames the checkpoints to its fence, so a run of another
// job with a higher fence has come in between. The runner notes that in NAME.between before it renames them, because
// ten refused calls would make the cluster forget the run.

// maxBetween is how much of NAME.between is read, in bytes.
const maxBetween = 1024

func (s *series) betweenPath() string { return filepath.Join(s.dir, s.name+betweenSuffix) }

// noteOtherRun must come before [series.takeOver], after which the contexts no longer show the job's previous hold.
func (s *series) noteOtherRun() error {
	value, isSet := os.LookupEnv(batch.OtherRunVariable)
	if !isSet {
		return nil
	}
	_ = os.Unsetenv(batch.OtherRunVariable)
	other, err := batch.ParseOtherRun(value)
	if err != nil {
		return fmt.Errorf("read %s: %w", batch.OtherRunVariable, err)
	}
	contexts, err := s.list(contextSuffix)
	if err != nil || len(contexts) == 0 || contexts[0].fence >= other.Fence {
		return err
	}
	err = atomicfile.Write(s.betweenPath(), []byte(other.Owner), 0o644)
	if err != nil {
		return fmt.Errorf("note that another job has had the lock: %w", err)
	}
	return nil
}

// checkNoneBetween returns an error if a context would continue the job after another one.
func (r *runner) checkNoneBetween(context string) error {
	path, owner, err := r.series.readFile(betweenSuffix, maxBetween)
	switch {
	case r.Preemptible, errors.Is(err, os.ErrNotExist), r.isUsedUp(context):
		return nil
	case err != nil:
		return fmt.Errorf("cannot tell whether another job has had the lock since the checkpoint: %w", err)
	}
	cause := "the cluster no longer knows who has had the lock since this job was saved"
	if len(owner) > 0 {
		cause = fmt.Sprintf("another job, %s, has had the lock since this one was saved", transport.Printable(string(owner)))
	}
	return fmt.Errorf("%s, so its files may have changed; the checkpoint is kept; to continue all the same, first run: rm %s; to start the job anew, first run: %s",
		cause, quote(path), r.series.removeCommand())
}

// isUsedUp reports whether the command will start anew in spite of a context.
func (r *runner) isUsedUp(context string) bool {
	m, err := r.readManifest(context)
	if err != nil || !r.MovesOnly {
		return false
	}
	ranOn, err := r.series.ranAfter(m)
	return err == nil && ranOn
}

// forgetBetween is called before the job runs, so that the note does not count against its next checkpoint.
func (s *series) forgetBetween() error {
	err := os.Remove(s.betweenPath())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return cmp.Or(err, atomicfile.SyncDir(s.dir))
}
