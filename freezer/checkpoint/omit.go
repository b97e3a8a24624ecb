package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// Omit says whether later checkpoints leave out the process that restarted a job, such as
// cr_restart. That process remains an ancestor of the job and waits for it, so users often name it as
// the target when they mean the job. The "eldest" process of a checkpoint is the root of the saved
// tree.
type Omit string

const (
	OmitMaybe  Omit = "maybe"  // leave it out if it is the eldest process of the checkpoint
	OmitAlways Omit = "always" // the same, but the checkpoint fails if it is not the eldest
	OmitNever  Omit = "never"
)

// markPattern is the name of the mark: a memfd (memfd_create(2)) that a process keeps open after it
// has restarted a job. Other processes can read the name in /proc/PID/fd.
const markPattern = "cr_restart omit=%s job=%d"

// Mark tells later checkpoints whether to leave out this process, which waits for the job.
func (j *Job) Mark(omit Omit) error {
	fd, err := unix.MemfdCreate(fmt.Sprintf(markPattern, omit, j.Manifest.Root), unix.MFD_CLOEXEC)
	if err != nil {
		return classify(err, "make a mark for later checkpoints")
	}
	j.mark = os.NewFile(uintptr(fd), "mark")
	return nil
}

// restoringMark is the name of a memfd that a process has open during a restart.
const restoringMark = "cr_restart restoring"

// markRestoring marks this process, so that no checkpoint saves it during a restart. If the mark
// cannot be made, the restart goes on without it.
func markRestoring() (done func()) {
	fd, _ := unix.MemfdCreate(restoringMark, unix.MFD_CLOEXEC)
	return func() { _ = unix.Close(fd) }
}

// isRestoring reports whether a process is restoring a job. A cr_restart counts as restoring
// from its start until it calls [Job.Mark].
func isRestoring(pid int) bool {
	if slices.ContainsFunc(fdLinks(pid), func(l string) bool { return strings.HasPrefix(l, "/memfd:"+restoringMark) }) {
		return true
	}
	_, _, marked := readMark(pid)
	return !marked && procfs.Of(pid).Name() == "cr_restart"
}

// fdLinks returns the names that /proc shows for the open descriptors of a process.
func fdLinks(pid int) (list []string) {
	files, _ := procfs.Of(pid).OpenFiles()
	for _, name := range files {
		list = append(list, name)
	}
	return list
}

// readMark reads the mark that a process has made with [Job.Mark].
func readMark(pid int) (omit Omit, job int, ok bool) {
	for _, link := range fdLinks(pid) {
		text, isMark := strings.CutPrefix(link, "/memfd:cr_restart ")
		if !isMark {
			continue
		}
		text = strings.TrimSuffix(text, " (deleted)")
		if k, err := fmt.Sscanf(text, "omit=%s job=%d", &omit, &job); k == 2 && err == nil {
			return omit, job, true
		}
	}
	return "", 0, false
}

// ErrRestoring says that a process to save is a program that is still restoring a job.
var ErrRestoring = errors.New("is still restoring a job")

// rootToSave returns the eldest process to save, which is normally the one with the pid root. But
// root may be a process such as cr_restart that has asked to be left out (see [Job.Mark]). Then
// rootToSave returns the eldest process of the job that root has restarted, which also leaves out any
// stages between the two.
//
// It fails if a process in root's tree is still restoring a job, or if the checkpoint would include
// a descendant of root that is marked with OmitAlways.
func rootToSave(all table, root int) (int, error) {
	for pid, p := range all {
		if pid != os.Getpid() && p.lives() && all.descends(pid, root) && isRestoring(pid) {
			return 0, fail(Temp, syscall.EAGAIN, "process %d %w: try again", pid, ErrRestoring)
		}
	}
	eldest := root
	if omit, job, ok := readMark(eldest); ok && omit != OmitNever && all.descends(job, eldest) {
		root = job
	}
	for pid := range all {
		if pid == eldest || !all.descends(pid, root) {
			continue
		}
		if omit, _, ok := readMark(pid); ok && omit == OmitAlways {
			return 0, fail(Args, syscall.EINVAL, "process %d must be left out of checkpoints, but only the eldest process can be left out: checkpoint the child of %[1]d", pid)
		}
	}
	return root, nil
}
