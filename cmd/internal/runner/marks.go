package runner

import (
	"cmp"
	"os"
	"slices"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

// A mark is an empty file that says that the job has run under a hold. Its number is one of these.
const (
	markSaved = 0 // the last context of that hold has ended the job
	markRuns  = 1 // the job may have run after each context of that hold
)

func (s *series) mark(number uint64) string { return s.path(contextID{s.fence, number}, markSuffix) }

// markRun must succeed before the job's first step.
func (s *series) markRun() (undo func(), err error) {
	err = os.WriteFile(s.mark(markRuns), nil, 0o644)
	return func() { _ = os.Remove(s.mark(markRuns)) }, cmp.Or(err, atomicfile.SyncDir(s.dir))
}

// commitRestore must succeed before the first step of a restored job.
func (s *series) commitRestore() (undo func(), err error) {
	undo, err = s.markRun()
	if err == nil {
		err = s.forgetBetween()
	}
	return undo, err
}

// markSave records that our last context has ended the job.
func (s *series) markSave() error {
	err := os.Rename(s.mark(markRuns), s.mark(markSaved))
	if err == nil {
		s.remove(s.fence-1, markSuffix)
	}
	return cmp.Or(err, atomicfile.SyncDir(s.dir))
}

// laterFile returns a file of a later hold than ours, or "". A job that is saved only for moves has only its mark
// while it runs. The mark is written before the contexts are removed, so we look in the opposite order.
func (s *series) laterFile() (string, error) {
	for _, suffix := range []string{contextSuffix, markSuffix} {
		all, err := s.list(suffix)
		if err != nil {
			return "", err
		}
		if len(all) > 0 && all[0].fence > s.fence {
			return s.path(all[0], suffix), nil
		}
	}
	return "", nil
}

// ranAfter reports whether the job's files may be newer than its memory in a context.
func (s *series) ranAfter(m *checkpoint.Manifest) (bool, error) {
	marks, err := s.list(markSuffix)
	isLater := func(mark contextID) bool { return mark.compare(contextID{m.Locks[0].Fence, markSaved}) > 0 }
	return m.RanOn || len(m.Locks) > 0 && slices.ContainsFunc(marks, isLater), err
}
