package job

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// A WorkPipe is a pipe whose write end a command inherits, as it would inherit the lock's file from flock(1). It tells
// the command's work from the servers that it has started: see jobtree.CommandEnd. Nothing is ever written. A checkpoint
// accepts such a write end, whereas it would refuse a read end.
//
// All methods accept nil, which stands for a command without a work pipe. Any process may then be work.
//
// An anchor cannot take the pipe's place, because a host without a node has none. The read end tells when no process
// has the work pipe, whatever its user. Otherwise /proc tells which one has it, and a process that /proc hides counts
// as work. A checkpoint restores the write end as another pipe, so a restored job has no work pipe.
type WorkPipe struct {
	reader int
	number int    // the descriptor of the write end, in the last process that was seen with it
	name   string // the pipe's name in /proc; empty before the first look

	lock filelock.Lock // see Follow
}

// Follow lets the descriptors with a lock of this file stand for the work pipe. The zero value changes nothing.
func (w *WorkPipe) Follow(file ident.LockedFile) {
	if w != nil {
		w.lock.File = file
	}
}

// Detach is like the function [Detach]. The new process can judge the command's processes with [DetachedWorkPipe].
func (w *WorkPipe) Detach(name string) (*os.File, error) {
	if w == nil {
		return Detach(name)
	}
	return detachWith(name, nil, uintptr(w.reader))
}

// DetachedWorkPipe returns the work pipe in a process of [WorkPipe.Detach], which must have had one.
func DetachedWorkPipe() *WorkPipe {
	const reader = reexec.FirstFile + 1
	unix.CloseOnExec(reader)
	return &WorkPipe{reader: reader}
}

// Lend calls start, whose command inherits the work pipe. Call it once, and start no other process meanwhile.
func (w *WorkPipe) Lend(start func()) {
	if w != nil {
		defer unix.Close(w.number)
		_, _ = unix.FcntlInt(uintptr(w.number), unix.F_SETFD, 0) // fails only for a closed descriptor
	}
	start()
}

// MayHoldPipe implements jobtree.OrphanView. It is false only on evidence: the pipe has no writer, or /proc shows the
// descriptors of the process and of all its descendants.
func (w *WorkPipe) MayHoldPipe(pid int) bool {
	if w == nil {
		return true
	}
	poll := []unix.PollFd{{Fd: int32(w.reader)}}
	_, err := unix.Poll(poll, 0)
	hasNoWriter := err == nil && poll[0].Revents&unix.POLLHUP != 0
	switch {
	case w.lock != (filelock.Lock{}):
		return w.mayHoldLock(pid, hasNoWriter)
	case hasNoWriter:
		return false
	}
	if w.name == "" {
		w.name, _ = os.Readlink(procfs.Self.FDPath(w.reader))
	}
	if w.name == "" || procfs.Check() != nil || w.mayBeOpenIn(pid) {
		return true
	}
	// Below lists the children of a process after we have read its descriptors, so a fork cannot hide the work pipe.
	for descendant := range procfs.Below(pid) {
		if w.mayBeOpenIn(descendant) {
			return true
		}
	}
	return false
}

// mayHoldLock goes by the work pipe for a process that hides its descriptors, as ssh-agent does.
func (w *WorkPipe) mayHoldLock(root int, pipeHasNoWriter bool) bool {
	mayHold := func(pid int) bool {
		has, _ := w.lock.IsIn(pid)
		if has || pipeHasNoWriter {
			return has
		}
		return !showsDescriptors(pid) && !hasEnded(pid)
	}
	if mayHold(root) {
		return true
	}
	for descendant := range procfs.Below(root) {
		if mayHold(descendant) {
			return true
		}
	}
	return false
}

func showsDescriptors(pid int) bool {
	files, _ := procfs.Of(pid).OpenFiles()
	for range files {
		return true
	}
	return false
}

func (w *WorkPipe) mayBeOpenIn(pid int) bool {
	dir := procfs.Of(pid)
	name, _ := os.Readlink(dir.FDPath(w.number))
	if name == w.name {
		return true
	}
	files, _ := dir.OpenFiles()
	shown := false
	for fd, name := range files {
		if name == w.name {
			w.number = fd
			return true
		}
		shown = true
	}
	// /proc shows no descriptors of another user, or of a process that is exiting, and still has its children.
	return !shown && !hasEnded(pid)
}

// State implements jobtree.OrphanView.
func (*WorkPipe) State(p jobtree.Process) jobtree.State { return stateOf(p) }
