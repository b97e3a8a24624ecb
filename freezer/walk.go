package freezer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// processHolding is the [holding] for all processes of an order. It freezes them by SIGSTOP and
// thaws them by SIGCONT. It finds them in passes over the process table, that is, over /proc.
//
// A parent in the target must not notice that its child was stopped (WUNTRACED, waitpid(2)). So a
// process gets SIGSTOP only after its parent has stopped, and is continued before its parent.
// SIGCONT takes effect before kill(2) returns, so the thaw need not wait for the processes.
//
// A process that gets SIGSTOP is called a member. Invariant: batches and the journal both list
// every process that was ever signalled.
type processHolding struct {
	*scope
	order  *Order
	guards []record             // the journals of the living guards
	until  time.Time            // when to give up
	note   func(...entry) error // writes to the journal

	batches         [][]*member       // all members, one batch for each call of signal
	alive           map[int32]*member // by pid: the members that are not known to have ended
	zombies         map[int32]uint64  // pid to start time, from the previous pass
	traced          []int32           // pids in a ptrace stop, in the last pass
	stoppedByOthers []procfs.Stat     // stopped by other programs or by a tracer, in the last pass
	partlyStopped   []procfs.Stat     // those of stoppedByOthers that still have running threads
	whyIncomplete   string            // why the last pass may have missed processes
	rounds          int               // the number of passes so far
	report          *Report

	frozen        bool  // everything has stopped, and the thaw has not begun
	continued     int   // how many members other programs had continued before the thaw
	lastContinued int32 // the pid of one of them, for the error message
}

// member is a process that was signalled, or is about to be.
type member struct {
	fds         pinned
	pid, parent int32
	start       uint64
	signalled   time.Time // when it got SIGSTOP
	halted      bool      // was seen to have stopped, or to have ended
	stuck       string    // why it will not stop; empty if it may still stop
}

func (m *member) entry() entry { return entry{kind: entryPID, pid: m.pid, start: m.start} }

func (w *processHolding) open(h *host) (err error) {
	if w.scope, err = newScope(h.order, h.requester, h.guards()); err != nil {
		return err
	}
	w.order, w.guards = h.order, h.others
	for pid, start := range w.named {
		if began, seen := h.named[pid]; seen && began != start {
			return fmt.Errorf("%w: process %d has ended, and its pid now belongs to another process", ErrNoTarget, pid)
		}
	}
	h.named = w.named
	return nil
}

func (w *processHolding) prepare(*host) error { return nil }

func (w *processHolding) freeze(ctx context.Context, note func(...entry) error, r *Report) error {
	w.note, w.report = note, r
	err := w.stopAll(ctx)
	r.Rounds = w.rounds
	r.Processes += w.countStopped()
	if err != nil {
		return err
	}
	return w.checkOtherGuards()
}

// stopAll stops all processes of the scope. It repeats passes over the process table until a
// pass finds no running process, and all members have stayed stopped during that pass.
//
// Suppose that a process forks and then exits during a pass. The child has a higher pid, and the
// pass reads /proc in ascending order, so it normally still reaches the child. It can miss the
// child only if the parent exits between the listing of its pid and the reading of its state, or
// if pids wrap around. In both cases stopAll makes another pass, provided that the orphaned
// child is still part of the target (see keepsOrphans). It is, if the target is the machine or a
// session. If the target is a process tree, the orphan normally drops out of it.
func (w *processHolding) stopAll(ctx context.Context) error {
	w.until = time.Now().Add(w.order.within())
	w.alive = map[int32]*member{}
	for pause := firstPause; ; {
		w.rounds++
		fresh, complete, err := w.pass()
		if err != nil {
			return err
		}
		late := time.Now().After(w.until)
		if ctx.Err() != nil || late && len(fresh) > 0 {
			closeUnsignalled([][]*member{fresh})
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return fmt.Errorf("%w: pass %d over the process table still found %d new processes", ErrRestless, w.rounds, len(fresh))
		}
		if len(fresh) > 0 {
			if err := w.stop(ctx, fresh); err != nil {
				return err
			}
			pause = firstPause
			continue
		}
		if complete && (late || len(w.partlyStopped) == 0) {
			again := w.runningAgain()
			if len(again) == 0 {
				return w.completeFreeze()
			}
			if err := w.stopAgain(ctx, again, late); err != nil {
				return err
			}
		} else if late {
			return fmt.Errorf("%w: in pass %d over the process table, %s", ErrRestless, w.rounds, w.whyIncomplete)
		}
		// Sleep, because the other processes need processor time to stop. The guard's threads have a
		// higher priority (see raisePriority), and would otherwise take that time.
		time.Sleep(pause)
		pause = min(2*pause, longestPause)
	}
}

// stopAgain stops members that other programs have continued. If late is true, Order.Within has
// passed, and stopAgain only reports them as unstoppable.
func (w *processHolding) stopAgain(ctx context.Context, running []*member, late bool) error {
	if !late {
		return w.stop(ctx, running)
	}
	for _, m := range running {
		m.stuck = "does not stay stopped, because another program continues it"
		s, _ := procfs.ReadFrom(m.fds.stat)
		if err := w.reportUnstoppable(&s, m.pid, m.stuck); err != nil {
			return err
		}
	}
	return nil
}

// completeFreeze runs the final checks, after every process that can be stopped has stopped.
func (w *processHolding) completeFreeze() error {
	for i := range w.partlyStopped {
		s := &w.partlyStopped[i]
		if err := w.reportUnstoppable(s, s.PID, "was stopped by another program, but some of its threads still run"); err != nil {
			return err
		}
	}
	if err := w.checkTraced(); err != nil {
		return err
	}
	if len(w.alive) == 0 && !w.keepsOrphans() && w.allNamedEnded() {
		return fmt.Errorf("%w: all processes that the order names have ended", ErrNoTarget)
	}
	w.frozen = true
	return nil
}

// reportUnstoppable adds a process that does not stop to the report. It returns an error unless
// the order is partial.
func (w *processHolding) reportUnstoppable(s *procfs.Stat, pid int32, why string) error {
	p := describe(s, why)
	p.PID = int(pid) // the stat is empty if the process has just ended
	w.report.addUnstoppable(p)
	if w.order.Partial {
		return nil
	}
	return fmt.Errorf("%w: process %d (%s) %s", ErrUnstoppable, pid, OneLine(p.Name), why)
}

// stop signals processes, parents first, and waits until they have stopped.
func (w *processHolding) stop(ctx context.Context, fresh []*member) error {
	levels := generations(fresh)
	for i, level := range levels {
		if i > 0 {
			if err := w.awaitStopped(ctx, parentsOf(level, w.alive)); err != nil {
				closeUnsignalled(levels[i:])
				return err
			}
		}
		if err := w.signal(level); err != nil {
			closeUnsignalled(levels[i+1:])
			return err
		}
	}
	return w.awaitStopped(ctx, fresh)
}

// closeUnsignalled closes the descriptors of the members that were never signalled. Signalled
// members keep their descriptors, because the thaw needs them.
func closeUnsignalled(levels [][]*member) {
	for _, level := range levels {
		for _, m := range level {
			if m.signalled.IsZero() {
				m.fds.close()
			}
		}
	}
}

// generations groups processes by generation: parents come in an earlier group than their
// children.
func generations(fresh []*member) (levels [][]*member) {
	byPID := make(map[int32]*member, len(fresh))
	for _, m := range fresh {
		byPID[m.pid] = m
	}
	depths := make(map[int32]int, len(fresh))
	for _, m := range fresh {
		var line []*member // m and those of its ancestors whose depth is not known yet
		depth := -1
		for at := m; at != nil; at = byPID[at.parent] {
			if d, ok := depths[at.pid]; ok {
				depth = d
				break
			}
			depths[at.pid] = 0 // provisional; ends this loop if the parents form a cycle
			line = append(line, at)
		}
		for _, at := range slices.Backward(line) {
			depth++
			depths[at.pid] = depth
		}
	}
	for _, m := range fresh {
		d := depths[m.pid]
		for len(levels) <= d {
			levels = append(levels, nil)
		}
		levels[d] = append(levels[d], m)
	}
	return slices.DeleteFunc(levels, func(l []*member) bool { return len(l) == 0 })
}

// parentsOf returns the parents that have to stop before the processes of a level get their
// signal.
func parentsOf(level []*member, alive map[int32]*member) (parents []*member) {
	last := int32(0)
	for _, m := range level {
		if m.parent == last { // siblings are often neighbours
			continue
		}
		last = m.parent
		if p := alive[m.parent]; p != nil && !p.halted && p.stuck == "" {
			parents = append(parents, p)
		}
	}
	slices.SortFunc(parents, func(a, b *member) int { return int(a.pid - b.pid) })
	return slices.Compact(parents)
}

// signal sends SIGSTOP to processes. New ones are first written to the journal.
func (w *processHolding) signal(level []*member) error {
	entries := make([]entry, 0, len(level))
	batch := make([]*member, 0, len(level))
	for _, m := range level {
		if m.signalled.IsZero() {
			entries = append(entries, m.entry())
			batch = append(batch, m)
			w.alive[m.pid] = m
		}
	}
	w.batches = append(w.batches, batch)
	if len(entries) > 0 {
		if err := w.note(entries...); err != nil {
			return err
		}
	}
	now := time.Now()
	err := tryInParallel(len(level), func(i int) error {
		m := level[i]
		m.signalled, m.halted = now, false
		switch err := unix.PidfdSendSignal(m.fds.pidfd, unix.SIGSTOP, nil, 0); {
		case err == unix.ESRCH:
			m.halted = true
		case err != nil:
			return fmt.Errorf("stop process %d: %w", m.pid, err)
		}
		return nil
	})
	if errors.Is(err, unix.EPERM) {
		return fmt.Errorf("%w: %w", ErrPermission, err)
	}
	return err
}

// checkTraced reports a process in a ptrace stop as unstoppable, unless we have stopped its
// tracer. A running tracer could continue the process at any time.
func (w *processHolding) checkTraced() error {
	for _, pid := range w.traced {
		tracer := tracerOf(pid)
		s, err := procfs.Read(int(pid))
		if err != nil || s.State != 't' {
			continue
		}
		if t := w.alive[tracer]; t != nil && t.stuck == "" {
			continue
		}
		why := "is held by a tracer"
		if tracer != 0 { // the tracer is in our pid namespace
			why += ", process " + strconv.Itoa(int(tracer))
		}
		if m := w.alive[pid]; m != nil {
			m.stuck = why
		}
		if err := w.reportUnstoppable(&s, pid, why); err != nil {
			return err
		}
	}
	return nil
}

// checkOtherGuards refuses processes that another guard has stopped: that guard would continue
// them when its own freeze ends.
func (w *processHolding) checkOtherGuards() error {
	if len(w.stoppedByOthers) == 0 {
		return nil
	}
	for i := range w.guards {
		if w.guards[i].foreign() {
			continue // its pids belong to another pid namespace
		}
		held := map[int32]uint64{}
		for _, e := range w.guards[i].entries {
			if e.kind == entryPID {
				held[e.pid] = e.start
			}
		}
		for _, s := range w.stoppedByOthers {
			if start, ok := held[s.PID]; ok && start == s.Start {
				return w.guards[i].heldError()
			}
		}
	}
	return nil
}

// countStopped counts the members that have stopped.
func (w *processHolding) countStopped() (n int) {
	for _, m := range w.alive {
		if m.stuck == "" {
			n++
		}
	}
	return n
}

// describe describes a process for a report. The parameter why is the reason why the process
// did not stop; it may be empty.
func describe(s *procfs.Stat, why string) Process {
	return Process{PID: int(s.PID), Parent: int(s.Parent), Start: s.Start, State: string(s.State), Name: s.Name(), Why: why}
}

// countContinued counts the members that other programs have continued. It must run before we
// continue the first member, because that member might continue others.
func (w *processHolding) countContinued() {
	members := slices.Concat(w.batches...)
	running := make([]bool, len(members))
	inParallel(len(members), func(i int) {
		m := members[i]
		if m.stuck != "" {
			return
		}
		s, err := procfs.ReadFrom(m.fds.stat)
		running[i] = err == nil && !halted(&s) && s.Flags&exiting == 0 && !inFrozenCgroup(m.pid)
	})
	for i, m := range members {
		if running[i] {
			w.continued++
			w.lastContinued = m.pid
		}
	}
}

func (w *processHolding) finish() string {
	switch w.continued {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("process %d", w.lastContinued)
	}
	return fmt.Sprintf("process %d and %d more", w.lastContinued, w.continued-1)
}

// await returns at once. If another program continues a member, the guard notices that only at
// the thaw, in countContinued.
func (w *processHolding) await() string { return "" }

// thaw continues everything that was signalled, children first.
func (w *processHolding) thaw() error {
	if w.frozen {
		w.countContinued()
		w.frozen = false
	}
	var failed error
	for _, level := range slices.Backward(generations(slices.Concat(w.batches...))) {
		failed = cmp.Or(failed, tryInParallel(len(level), func(i int) error {
			m := level[i]
			if err := unix.PidfdSendSignal(m.fds.pidfd, unix.SIGCONT, nil, 0); err != nil && err != unix.ESRCH {
				return fmt.Errorf("continue process %d: %w", m.pid, err)
			}
			return nil
		}))
	}
	return failed
}

func (w *processHolding) release() {
	for _, m := range slices.Concat(w.batches...) {
		m.fds.close()
	}
}
