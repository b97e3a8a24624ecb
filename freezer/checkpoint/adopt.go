package checkpoint

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/tty"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// outsideID is a session or group id whose leader is never in a checkpoint. Writing it into the
// images makes a process join CRIU's own session or group: CRIU finds no leader for the id, and
// treats the job as one that was started from a shell (--shell-job).
const outsideID = 1

// editTree edits the images so that the processes join the session and group of the CRIU that restores
// them. If keepSession is true, they keep their own sessions. If keepGroup is true, they keep their own
// groups.
//
// A session leader with a controlling terminal cannot join another session. So if the checkpoint
// contains both the leader and the terminal, their session is kept even without keepSession. This
// rule does not apply to the eldest process's session, because CRIU replaces its terminal with ours.
func editTree(dir string, m *Manifest, keepGroup, keepSession bool) error {
	root := m.process(m.Root)
	terminals := filepath.Join(dir, "tty-info.img")
	all, err := readImage[*tty.TtyInfoEntry](terminals)
	if err != nil {
		return err
	}
	kept := map[uint32]bool{} // sessions that always keep their ids
	for _, t := range all {
		if sid := int(t.GetSid()); sid != root.Session && m.process(sid) != nil {
			kept[t.GetSid()] = true
		}
	}
	// adopt sets the ids to outsideID if the process is to join CRIU's session or group.
	adopt := func(sid, pgid *uint32) (changed bool) {
		if kept[*sid] {
			return false
		}
		// Without keepSession, the process joins CRIU's session.
		//
		// With keepSession, only the eldest process's session needs an edit, and only if its leader
		// was not checkpointed. A stage (see stage.go) then takes the leader's pid, starts a session
		// and runs CRIU. CRIU's session thus has the old id, and the members of the old session join it.
		joins := !keepSession || int(*sid) == root.Session && m.process(root.Session) == nil
		// The process joins CRIU's group in each of these cases:
		//   - keepGroup is false, and the process joins CRIU's session. (A process in another
		//     session cannot join the group, because a group cannot span sessions.)
		//   - The process was in the eldest process's group, whose leader was not checkpointed.
		if !keepGroup && joins || int(*pgid) == root.Group && m.process(root.Group) == nil {
			*pgid, changed = outsideID, true
		}
		if joins {
			*sid, changed = outsideID, true
		}
		return changed
	}
	err = editImage(filepath.Join(dir, "pstree.img"), func(e *pstree.PstreeEntry) bool { return adopt(e.Sid, e.Pgid) })
	if err != nil {
		return err
	}
	return editImage(terminals, func(e *tty.TtyInfoEntry) bool { return e.GetSid() != 0 && adopt(e.Sid, e.Pgrp) })
}

// process returns the process with this pid, or nil if the checkpoint has none.
func (m *Manifest) process(pid int) *Process {
	if i := slices.IndexFunc(m.Processes, func(p Process) bool { return p.PID == pid }); i >= 0 {
		return &m.Processes[i]
	}
	return nil
}

// missingLeader is a session or group leader that is not in the checkpoint. A restart starts a
// stage with the leader's pid. That stage is a descendant of ours, and an ancestor
// of the eldest process.
type missingLeader struct {
	PID     int
	Session bool // it led a session, and not only a process group
}

// leaders returns the missing session and group leaders that a restart has to start.
func (m *Manifest) leaders(keepGroup, keepSession bool) (all []missingLeader, err error) {
	root := m.process(m.Root)
	if keepSession && m.process(root.Session) == nil {
		if root.Session <= 1 {
			return nil, fail(Perm, syscall.EINVAL, "process %d belonged to a session of another pid namespace, which cannot be restored", root.PID)
		}
		all = append(all, missingLeader{root.Session, true})
	}
	if keepGroup && m.process(root.Group) == nil && (len(all) == 0 || root.Group != root.Session) {
		if root.Group <= 1 {
			return nil, fail(Perm, syscall.EINVAL, "process %d belonged to a process group of another pid namespace, which cannot be restored", root.PID)
		}
		all = append(all, missingLeader{root.Group, false})
	}
	return all, nil
}

// reapTimeout is how long a restart waits until ended processes are reaped. If a job is killed
// and restarted at once, init may not have reaped its children yet.
const reapTimeout = 10 * time.Second

// waitFree waits, at most reapTimeout, until the ids that a restart needs are free. It fails at
// once if a living process uses one of them.
func (m *Manifest) waitFree(ctx context.Context, leaders []missingLeader) error {
	for until := time.Now().Add(reapTimeout); ; {
		id, err := m.findIDInUse(leaders)
		if err == nil || time.Now().After(until) || !onlyEnded(id) {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// findIDInUse returns a pid, group id or session id that a restart needs and that is in use,
// together with an error that says so. If all ids are free, the error is nil.
func (m *Manifest) findIDInUse(leaders []missingLeader) (id int, err error) {
	busy := func(what string) (int, error) { return id, inUseError(what, id) }
	sessions := make(map[int]bool) // a session keeps its id after its leader has ended
	all, _ := readTable()          // if /proc cannot be read, CRIU itself notices that an id is in use
	for _, p := range all {
		sessions[p.session] = true
	}
	for _, p := range m.Processes {
		for _, id = range append([]int{p.PID}, p.Threads...) {
			if exists(id) {
				return busy("process")
			}
			if exists(-id) {
				return busy("process group")
			}
			if sessions[id] {
				return busy("session")
			}
		}
	}
	for _, l := range leaders {
		if id = l.PID; exists(id) || exists(-id) || sessions[id] {
			if l.Session {
				return busy("session")
			}
			return busy("process group")
		}
	}
	return 0, nil
}

// ErrInUse says that a pid, group id or session id that a restart needs is in use.
var ErrInUse = errors.New("is in use")

// inUseError returns an error that names the process that uses the id, if it can be found.
func inUseError(what string, id int) *Error {
	e := fail(Temp, syscall.EBUSY, "the %s number %d %w", what, id, ErrInUse)
	if name := procfs.Of(id).Name(); name != "" { // this also finds threads
		return fail(Temp, syscall.EBUSY, "%w by %q", e, name)
	}
	all, _ := readTable()
	for pid, p := range all {
		if p.group == id || p.session == id {
			return fail(Temp, syscall.EBUSY, "%w by %q, process %d", e, procfs.Of(pid).Name(), pid)
		}
	}
	return e
}

// exists reports whether a process has this id. A negative id means the process group -id.
func exists(id int) bool { return syscall.Kill(id, 0) != syscall.ESRCH }

// onlyEnded reports whether all processes that use the id, as their pid, group or session,
// have ended.
func onlyEnded(id int) bool {
	all, err := readTable()
	if err != nil {
		return false
	}
	found := false
	for _, p := range all {
		if p.pid != id && p.group != id && p.session != id {
			continue
		}
		if p.lives() {
			return false
		}
		found = true
	}
	// If no process has this id as its pid, group or session, but the id still exists, it belongs to a
	// thread, which counts as living.
	return found || !exists(id) && !exists(-id)
}
