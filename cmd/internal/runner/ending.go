package runner

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/atomicfile"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/job"
)

// ending is the content of NAME.done, and a line of NAME.earlier: how a job has ended by itself.
type ending struct {
	Fence     uint64    `json:"fence"` // the fence of the hold under which the job ended
	Status    int       `json:"status"`
	Host      string    `json:"host"`
	Time      time.Time `json:"time"`
	Command   string    `json:"command,omitempty"`   // its digest; "" in older files
	Directory string    `json:"directory,omitempty"` // the digest of its working directory; "" if unknown
}

// isOf reports whether the ending counts for a command.
func (e ending) isOf(command string) bool { return e.Command == "" || e.Command == command }

const (
	maxStatus  = 255  // the highest exit status (exit(3))
	maxEnding  = 4096 // the largest size of an ending, in bytes
	maxEarlier = 1000 // how many endings NAME.earlier keeps
)

// readFile returns the beginning of NAME with a suffix.
func (s *series) readFile(suffix string, limit int64) (path string, text []byte, err error) {
	path = filepath.Join(s.dir, s.name+suffix)
	err = netfs.Refresh(path)
	if err != nil {
		return path, nil, err
	}
	f, err := os.Open(path)
	if err != nil {
		return path, nil, err
	}
	defer f.Close()
	text, err = io.ReadAll(io.LimitReader(f, limit))
	return path, text, err
}

// lastEnding returns how the job last ended by itself, with any command. It is zero if the job never did.
func (s *series) lastEnding() (e ending, err error) {
	path, text, err := s.readFile(doneSuffix, maxEnding+1)
	if errors.Is(err, os.ErrNotExist) {
		return e, nil
	}
	if err == nil {
		e, err = parseEnding(text)
	}
	if err != nil {
		return e, fmt.Errorf("read the exit status of the job's last run, %s: %w; remove the file if you do not need it", path, err)
	}
	return e, nil
}

// earlierEndings returns the last ending of each command that NAME.done no longer has, oldest first.
func (s *series) earlierEndings() (all []ending, err error) {
	path, text, err := s.readFile(earlierSuffix, maxEarlier*maxEnding)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for line := range bytes.Lines(text) {
		if err != nil {
			break
		}
		var e ending
		e, err = parseEnding(line)
		all = append(all, e)
	}
	if err != nil {
		return nil, fmt.Errorf("read the exit statuses of earlier commands, %s: %w; remove the file if you do not need it", path, err)
	}
	return all, nil
}

// endingSince returns how our command has ended under a later hold than the given one. The result is zero if
// it has not. last is the result of lastEnding.
func (s *series) endingSince(fence uint64, last ending) (ending, error) {
	switch {
	case last.Fence <= fence:
		return ending{}, nil
	case last.isOf(s.command):
		return last, nil
	}
	earlier, err := s.earlierEndings()
	for _, e := range slices.Backward(earlier) {
		if e.Fence > fence && e.isOf(s.command) {
			return e, nil
		}
	}
	return ending{}, err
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

func (s *series) writeEndings(suffix string, all ...ending) error {
	var text bytes.Buffer
	for _, e := range all {
		err := json.NewEncoder(&text).Encode(e)
		if err != nil {
			return err
		}
	}
	return atomicfile.Write(filepath.Join(s.dir, s.name+suffix), text.Bytes(), 0o644)
}

// keepEarlier copies the ending of another command to NAME.earlier, for the hosts that still wait with that command.
func (s *series) keepEarlier(e ending) error {
	all, err := s.earlierEndings()
	if err != nil {
		return err
	}
	all = append(slices.DeleteFunc(all, func(old ending) bool { return old.Command == e.Command }), e)
	return s.writeEndings(earlierSuffix, all[max(0, len(all)-maxEarlier):]...)
}

var errSuperseded = errors.New("another host has already continued the job")

// finish records that the job has ended, and removes its contexts.
func (s *series) finish(status int) error {
	later, err := s.laterFile()
	if err != nil {
		return err
	}
	// Detect whether another host has continued the job. That host may be in finish too, where it
	// writes NAME.done and then removes its files. We read in the opposite order: first those
	// files, then NAME.done. So if its files were already gone, we see its NAME.done.
	done, err := s.lastEnding()
	if err != nil {
		return err
	}
	if done.Fence > s.fence || later != "" {
		return errSuperseded
	}
	if !done.isOf(s.command) {
		err = s.keepEarlier(done)
	}
	if err == nil {
		host, _ := os.Hostname()
		err = s.writeEndings(doneSuffix, ending{Fence: s.fence, Status: status, Host: host, Time: time.Now().Truncate(time.Second), Command: s.command, Directory: s.directory})
	}
	full := errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	if err == nil || full { // the next try needs the room
		s.remove(s.fence, contextSuffix, damagedSuffix, trialSuffix, markSuffix)
	}
	return err
}

// remove removes files of a hold and of earlier ones. If a context stays, NAME.done or a mark shows that it is outdated.
func (s *series) remove(fence uint64, suffixes ...string) {
	for _, suffix := range suffixes {
		all, _ := s.list(suffix)
		for _, id := range all {
			if id.fence <= fence {
				_ = os.Remove(s.path(id, suffix))
			}
		}
	}
}

// recordInterval is the pause between two tries to record the job's end.
const recordInterval = time.Second

// recordEnd records that the command has finished its work. Without that record, the next holder would run
// the command again. So the runner, and with it the lock, stays until it has succeeded or is told to end.
func (r *runner) recordEnd() {
	status := r.status.ExitStatus()
	r.warnings.facts.Finished = true
	r.warnings.send()
	for tries, drains := 1, 0; ; tries++ {
		err := r.series.finish(status)
		switch {
		case err == nil:
			return
		case errors.Is(err, errSuperseded), errors.Is(err, os.ErrNotExist): // without the directory, no host runs the job
			r.say("the command's exit status here is not recorded: %v", err)
			return
		case tries == 1:
			checkpoint.Sweep(r.Dir)
		case tries == 2:
			text := fmt.Sprintf("the command has ended with status %d, and the lock is kept until that is recorded, so that no host runs it again: %v", status, err)
			r.say("%s", text)
			r.warnings.texts[topicSaving] = ""
			r.warnings.set(topicEnding, text)
		}
		select {
		case <-time.After(recordInterval):
		case s := <-r.signals:
			if s == batch.Drain { // the first one may only ask the job to give way
				drains++
			}
			if drains > 1 || s != batch.Drain && job.Cancels(s.(syscall.Signal)) {
				r.say("the command's exit status %d is not recorded, so the next holder of the lock runs it again: %v", status, err)
				return
			}
		}
	}
}
