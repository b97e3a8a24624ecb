package runner

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/atomicfile"
)

// series is the set of a job's files in a directory that all hosts share:
//
//	NAME.FENCE.NUMBER.ckpt     a context (the file of a checkpoint); a higher fence is newer,
//	                           and with the same fence, a higher number is newer
//	NAME.FENCE.NUMBER.damaged  a context that could not be read, kept for the administrator
//	NAME.done                  how the job has ended, if it did so by itself
//
// A runner that has been granted the lock first renames the contexts to its own fence. An
// earlier runner that has not noticed the end of its hold writes files with a lower fence.
// Such a file counts as older than ours, so it is used only if no newer one can be restored.
type series struct {
	dir, name string
	fence     uint64 // the fence of our hold
	number    uint64 // the number of the last context
	takenOver bool   // an earlier runner of the same hold has already called takeOver
}

// contextID identifies a context of a job.
type contextID struct{ fence, number uint64 }

const (
	contextSuffix = ".ckpt"
	damagedSuffix = ".damaged"
	doneSuffix    = ".done"

	// keptContexts is how many contexts are kept. If the newest is damaged, the one before it
	// can be restored.
	keptContexts = 2
)

func (s *series) path(id contextID, suffix string) string {
	return filepath.Join(s.dir, fmt.Sprintf("%s.%d.%d%s", s.name, id.fence, id.number, suffix))
}

// list returns the contexts whose file names end in suffix, newest first. suffix is contextSuffix
// or damagedSuffix.
func (s *series) list(suffix string) (ids []contextID, err error) {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return nil, fmt.Errorf("list the checkpoints: %w", err)
	}
	for _, e := range entries {
		if id, ok := s.parse(e.Name(), suffix); ok {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b contextID) int {
		return -cmp.Or(cmp.Compare(a.fence, b.fence), cmp.Compare(a.number, b.number))
	})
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
	all, err := s.list(contextSuffix)
	if err != nil {
		return nil, err
	}
	if len(all) > 0 && (all[0].fence > s.fence || all[0].fence == s.fence && !s.takenOver) {
		return nil, fmt.Errorf("the fence of %s is not below ours, which is %d: does the file come from another cluster? Remove it, or use another directory",
			s.path(all[0], contextSuffix), s.fence)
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

// ending is the content of NAME.done: how a job has ended by itself.
type ending struct {
	Fence  uint64    `json:"fence"` // the fence of the hold under which the job ended
	Status int       `json:"status"`
	Host   string    `json:"host"`
	Time   time.Time `json:"time"`
}

// maxStatus is the highest exit status (exit(3)).
const maxStatus = 255

// maxEnding is the largest size of a file with an ending, in bytes.
const maxEnding = 4096

// lastEnding returns how the job last ended by itself. It is zero if the job never did.
func (s *series) lastEnding() (e ending, err error) {
	path := filepath.Join(s.dir, s.name+doneSuffix)
	f, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return e, nil
	}
	if err == nil {
		defer f.Close()
		var text []byte
		if text, err = io.ReadAll(io.LimitReader(f, maxEnding+1)); err == nil {
			e, err = parseEnding(text)
		}
	}
	if err != nil {
		return e, fmt.Errorf("read the exit status of the job's last run, %s: %w; remove the file if you do not need it", path, err)
	}
	return e, nil
}

func parseEnding(text []byte) (e ending, err error) {
	if len(text) > maxEnding {
		return ending{}, errors.New("it is too long")
	}
	if err := json.Unmarshal(text, &e); err != nil {
		return ending{}, err
	}
	if e.Fence == 0 || e.Status < 0 || e.Status > maxStatus {
		return ending{}, fmt.Errorf("fence %d or status %d is impossible", e.Fence, e.Status)
	}
	return e, nil
}

// finish records that the job has ended, and removes its contexts.
func (s *series) finish(status int) error {
	all, err := s.list(contextSuffix)
	if err != nil {
		return err
	}
	// Detect whether another host has continued the job. That host may be in finish too, where it
	// writes NAME.done and then removes its contexts. We read in the opposite order: first the
	// contexts, then NAME.done. So if its contexts were already gone, we see its NAME.done.
	done, err := s.lastEnding()
	if err != nil {
		return err
	}
	if done.Fence > s.fence || len(all) > 0 && all[0].fence > s.fence {
		return errors.New("another host has already continued the job, so its exit status here is not recorded")
	}
	host, _ := os.Hostname()
	text, err := json.Marshal(ending{Fence: s.fence, Status: status, Host: host, Time: time.Now().Truncate(time.Second)})
	if err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(s.dir, s.name+doneSuffix), append(text, '\n'), 0o644); err != nil {
		return fmt.Errorf("record the job's exit status: %w", err)
	}
	for _, suffix := range []string{contextSuffix, damagedSuffix} {
		all, err := s.list(suffix)
		if err != nil {
			return err
		}
		for _, id := range all {
			if id.fence > s.fence {
				continue
			}
			if err := os.Remove(s.path(id, suffix)); err != nil && !errors.Is(err, os.ErrNotExist) {
				return fmt.Errorf("remove the job's checkpoints: %w", err)
			}
		}
	}
	return nil
}
