package runner

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/host/netfs"
)

// series is the set of a job's files in a directory that all hosts share:
//
//	NAME.FENCE.NUMBER.ckpt     a context (the file of a checkpoint); a higher fence is newer,
//	                           and with the same fence, a higher number is newer
//	NAME.FENCE.NUMBER.damaged  a context that could not be read, kept for the administrator
//	NAME.FENCE.NUMBER.trial    a context that is removed at once: see moves.go
//	NAME.FENCE.NUMBER.ran      a mark: see marks.go
//	NAME.between               another job has had the lock since the newest context: see between.go
//	NAME.done                  how the job has ended, if it did so by itself
//	NAME.earlier               how other commands with the same lock have ended before that
//
// A runner that has been granted the lock first renames the contexts to its own fence. An
// earlier runner that has not noticed the end of its hold writes files with a lower fence.
// Such a file counts as older than ours, so it is used only if the newer ones are damaged.
type series struct {
	dir, name string
	command   string // the digest of our command
	directory string // the digest of its working directory; "" if unknown
	fence     uint64 // the fence of our hold
	number    uint64 // the number of the last context
}

// contextID identifies a context of a job.
type contextID struct{ fence, number uint64 }

func (a contextID) compare(b contextID) int {
	return cmp.Or(cmp.Compare(a.fence, b.fence), cmp.Compare(a.number, b.number))
}

const (
	contextSuffix = ".ckpt"
	damagedSuffix = ".damaged"
	trialSuffix   = ".trial"
	markSuffix    = ".ran"
	betweenSuffix = ".between"
	doneSuffix    = ".done"
	earlierSuffix = ".earlier"

	// keptContexts is how many contexts are kept. If the newest is damaged, the one before it
	// can be restored.
	keptContexts = 2
)

func (s *series) path(id contextID, suffix string) string {
	return filepath.Join(s.dir, fmt.Sprintf("%s.%d.%d%s", s.name, id.fence, id.number, suffix))
}

// list returns the numbered files whose names end in suffix, newest first.
func (s *series) list(suffix string) (ids []contextID, err error) {
	var entries []os.DirEntry
	err = netfs.Refresh(s.dir)
	if err == nil {
		entries, err = os.ReadDir(s.dir)
	}
	if err != nil {
		return nil, fmt.Errorf("list the checkpoints: %w", err)
	}
	for _, e := range entries {
		if id, ok := s.parse(e.Name(), suffix); ok {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b contextID) int { return b.compare(a) })
	return ids, nil
}

// parse reads a file name that [series.path] has made.
func (s *series) parse(file, suffix string) (id contextID, ok bool) {
	_, err := fmt.Sscanf(strings.TrimPrefix(file, s.name+"."), "%d.%d", &id.fence, &id.number)
	return id, err == nil && filepath.Base(s.path(id, suffix)) == file
}

// takeOver renames the newest contexts to our fence, and returns them, newest first. It keeps at
// most keptContexts, and removes the rest. It also removes all contexts of the job's last finished
// run, which done describes.
func (s *series) takeOver(done ending) (ours []contextID, err error) {
	later, err := s.laterFile()
	if err != nil {
		return nil, err
	}
	all, err := s.list(contextSuffix)
	if err != nil {
		return nil, err
	}
	if len(all) > 0 && all[0].fence >= s.fence {
		later = s.path(all[0], contextSuffix)
	}
	if later != "" {
		return nil, fmt.Errorf("the fence of %s is not below ours, which is %d: does the file come from another cluster? Remove it, or use another directory",
			later, s.fence)
	}
	kept := all[:min(len(all), keptContexts)]
	if i := slices.IndexFunc(kept, func(id contextID) bool { return id.fence <= done.Fence }); i >= 0 {
		kept = kept[:i] // the rest belong to a run of the job that has ended
	}
	s.number = uint64(len(kept))
	for i, id := range kept { // the newest is renamed first, so that it stays the newest at every moment
		to := contextID{s.fence, s.number - uint64(i)}
		if err := os.Rename(s.path(id, contextSuffix), s.path(to, contextSuffix)); err != nil {
			return nil, fmt.Errorf("rename a checkpoint to the new fence: %w", err)
		}
		ours = append(ours, to)
	}
	for _, id := range all[len(kept):] {
		_ = os.Remove(s.path(id, contextSuffix))
	}
	return ours, atomicfile.SyncDir(s.dir)
}

// next returns the path for the next context.
func (s *series) next() string {
	s.number++
	return s.path(contextID{s.fence, s.number}, contextSuffix)
}

// setAside renames a damaged context, so that it is not used again. It returns the file's
// path, which is the old one if the rename fails.
func (s *series) setAside(id contextID) (name string) {
	name = s.path(id, damagedSuffix)
	if os.Rename(s.path(id, contextSuffix), name) != nil {
		return s.path(id, contextSuffix)
	}
	return name
}

// prune removes old contexts. The newest ones stay, see keptContexts.
func (s *series) prune() {
	all, _ := s.list(contextSuffix) // files that are not removed now are removed next time
	for _, id := range all[min(len(all), keptContexts):] {
		_ = os.Remove(s.path(id, contextSuffix))
	}
}
