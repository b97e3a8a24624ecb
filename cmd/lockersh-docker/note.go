package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// Without a node, a kill of lockersh and the relay would look like the death of the host. So the relay keeps ties for
// lockersh's request. They stay partial, so their close can strand a hold, but never free it. lockersh's own ties would
// not do: they would also close when the shepherd takes over, and the relay's last note would then free the lock of a
// living job. When the hold reconnects, lockersh tells the relay to begin a new round, which replaces the old ties at
// once.

const (
	// noteTime is how long a start waits for the note. An outage of the servers must not stop the job.
	noteTime = 2 * time.Second
	// noteInterval is the shortest time between two notes that nothing waits for. Each costs a log entry.
	noteInterval = time.Second
	// maxNamed is how many pieces of work a note names.
	maxNamed = 8
)

// note is what the hold says about the job's work: see locker.NoteOutside.
type note struct {
	text   string // the cluster's text, unless stale is set
	stale  bool   // a note is under way, or has failed
	failed bool   // the last one has failed
	over   bool   // the hold has ended, or takes no notes
}

// covers reports whether the hold would outlast the job's processes.
func (n *note) covers() bool { return n.text != "" && !n.stale }

// pending reports whether the hold may still wait for our word.
func (n *note) pending() bool { return !n.over && (n.text != "" || n.stale) }

// awaitNote waits until the hold says that work may run.
func (r *relay) awaitNote() {
	n := &r.note
	for until := time.Now().Add(noteTime); r.setup.Hold != nil && !n.covers() && !n.failed && !n.over && time.Now().Before(until); {
		r.sleep(r.changed, time.Until(until))
	}
}

func (r *relay) noteText() string {
	var names []string
	for _, w := range r.work {
		names = append(names, w.Name)
	}
	if names == nil {
		return ""
	}
	slices.Sort(names)
	text := explain.WithCommand + strings.Join(names[:min(len(names), maxNamed)], ", ")
	if len(names) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(names)-maxNamed)
	}
	return text
}

// keepNote keeps the hold's note up to date, until the hold has ended.
func (r *relay) keepNote(hold *holdref.Ref) {
	hold.PinConfig()
	o := hold.Options()
	r.mu.Lock()
	defer r.mu.Unlock()
	n := &r.note
	for last := (time.Time{}); !n.over; {
		delaysStart := len(r.work) > 0 && !n.covers()
		delaysRelease := len(r.work) == 0 && r.Closed
		awaited := !n.failed && (delaysStart || delaysRelease)
		if wait := noteInterval - time.Since(last); wait > 0 && !awaited {
			r.sleep(r.changed, wait)
			continue
		}
		text := r.noteText()
		if text == n.text && !n.stale {
			r.sleep(r.changed, lastTry)
			continue
		}
		n.stale = n.stale || text == "" || n.text == "" // a change of names leaves the hold covered
		if text != "" && r.ties == nil {                // on a host without a node, only ties tell our kill from the death of the host
			r.openTies(o)
		}
		err := r.ask(func(ctx context.Context) error { return hold.NoteOutside(ctx, text) })
		n.text, n.stale, n.failed, last = text, err != nil, err != nil, time.Now()
		n.over = errors.Is(err, locker.ErrLost) || errors.Is(err, locker.ErrUnsupported)
		r.announce()
	}
}

func (r *relay) openTies(o locker.Options) {
	var ties *tie.Manager
	_ = r.ask(func(ctx context.Context) error { // it cannot fail
		ties = locker.Deputize(ctx, o, r.setup.Ties)
		return nil
	})
	r.ties = ties
}
