package freezer

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// A holding freezes and thaws a part of an order by one mechanism. Three types implement it. An order
// has one processHolding for all its processes, one value of type cgroup for each of its cgroups, and one
// fsHolding for all its file systems. The guard calls the methods in the sequence in which they are
// declared, from one goroutine at a time. The exception is await: it starts after freeze, and
// runs concurrently with the others.
//
// To add a new kind of target, add a Kind, a case in holdings, a kind of journal entry with
// its case in entry.undo, and a field in the Report.
//
// Some system calls may block for long, for example when they wait for a disk. If it is safe to
// abandon the call, freeze runs it in a goroutine, and stops waiting for it when ctx ends. The
// goroutine may then make a change after freeze has returned, and thaw must undo that change too.
type holding interface {
	// open opens everything that the freeze and the thaw will need, and changes nothing. Once
	// the freeze has begun, no file on a disk may be opened: its file system may be frozen.
	open(h *host) error
	// prepare returns an error if the kernel would refuse the freeze. It also does slow work in
	// advance, so that the freeze is short. It freezes nothing. It may take as long as the disk
	// needs. It is called only if the requester calls Guard.Prepare.
	prepare(h *host) error
	// freeze returns when everything is frozen. After an error, a part may be frozen. When ctx
	// ends, freeze returns the cause of ctx as soon as it can. If the kernel has begun to
	// freeze a file system, freeze first waits until the kernel has finished. Before each
	// change, freeze calls note, which writes to the journal how to undo the change. If note
	// fails, freeze returns its error.
	freeze(ctx context.Context, note func(...entry) error, r *Report) error
	// thaw undoes everything that freeze has done, even if freeze has failed halfway. It is
	// called again after an error. It opens no files except in /proc and cgroups. The thaw of a
	// file system may have to wait for the disk.
	thaw() error
	// await waits until another program has thawed a part of the holding, and returns a
	// description of that part. It returns "" if the holding cannot be watched. await is called
	// when everything is frozen, in its own goroutine, which may last as long as the process.
	// thaw does not wait for await. Once our own thaw has begun, the guard ignores the result.
	await() string
	// finish is called after the thaw. It closes descriptors that could hinder other programs,
	// such as those that prevent an unmount. If another program had thawed a part before our
	// thaw, finish returns a description of that part. Otherwise it returns "".
	finish() string
	// release closes what open has opened. The guard calls it only when guard.open replaces the
	// holdings with new ones. The descriptors of the final holdings are closed when the process
	// exits.
	release()
}

// host is the input of holding.open and holding.prepare: the order, and the other guards of this
// host.
type host struct {
	dir       string // the directory for journals
	order     *Order
	requester int              // the requester's pid
	others    []record         // the journals of all living guards; ours too, except in the first guard.open
	named     map[int32]uint64 // start times of the processes that the order names, by pid; nil before the first open
}

// guards returns the guards of h.others that have a pid in our namespace. These guards must not
// be frozen.
func (h *host) guards() (all []process) {
	for i := range h.others {
		if !h.others[i].unseen { // an unseen guard has no pid in our namespace
			all = append(all, h.others[i].Guard)
		}
	}
	return all
}

// holdings splits the targets of an order into holdings.
func holdings(o *Order) (all []holding) {
	hasProcesses, hasFileSystems := false, false
	for _, t := range o.Targets {
		switch t.Kind {
		case KindCgroup:
			all = append(all, cgroupAt(t.Path))
		case KindFileSystem:
			hasFileSystems = true
		default:
			if !hasProcesses {
				hasProcesses = true
				all = append(all, &processHolding{})
			}
		}
	}
	// File systems come last: a process that waits for a frozen file system cannot be stopped.
	if hasFileSystems {
		all = append(all, &fsHolding{targets: o.Targets})
	}
	return all
}

// thawAll thaws all holdings in reverse order.
func thawAll(all []holding) error {
	var failed error
	for _, h := range slices.Backward(all) {
		failed = errors.Join(failed, h.thaw())
	}
	return failed
}

// watchForThaws calls onThaw as soon as another program is known to have thawed a part of a
// holding. The argument describes that part. The calls come from other goroutines.
func watchForThaws(all []holding, onThaw func(string)) {
	for _, h := range all {
		go func() {
			if what := h.await(); what != "" {
				onThaw(what)
			}
		}()
	}
}

// finishAll is called when everything is thawed. It returns ErrBroken if another program had
// thawed a part before, else nil.
func finishAll(all []holding) (broken error) {
	for _, h := range all {
		if what := h.finish(); what != "" && broken == nil {
			broken = fmt.Errorf("%w: %s", ErrBroken, what)
		}
	}
	return broken
}
