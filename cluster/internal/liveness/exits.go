package liveness

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// This file tells the cluster how the process of a named job has ended: see [schema.NoteExit].

const (
	// reapPatience is how long the report of such a process waits for its parent to reap it.
	reapPatience = 500 * time.Millisecond

	// maxExits limits the descriptors that this file keeps open, and likewise those of leftovers.go.
	maxExits = 4096
)

// An Exit tells how one process has ended. [pidfd.Exit] implements it.
type Exit interface {
	Outcome(patience time.Duration) pidfd.Outcome
	Close()
}

// doubtedExit is the Exit of a process that may only have inherited the holder's pid. Its clean end proves nothing.
type doubtedExit struct{ Exit }

func (e doubtedExit) Outcome(patience time.Duration) pidfd.Outcome {
	outcome := e.Exit.Outcome(patience)
	if outcome == pidfd.Clean {
		return pidfd.Unknown
	}
	return outcome
}

// watchExit prepares the note for a hold. If its process has yet to be found, rewatchExits does so. Both need l.mu.
func (l *Watch) watchExit(f schema.Fence) {
	w := l.fences[f]
	switch {
	case w == nil, w.dead, l.exits[f] != nil, len(l.exits) >= maxExits:
	case !w.found:
		l.exits[f] = nil
	default:
		exit := l.procs.WatchExit(w.key)
		if exit != nil && w.doubt != "" {
			exit = doubtedExit{exit}
		}
		l.exits[f] = exit
	}
}

// rewatchExits follows a change of w.key.
func (l *Watch) rewatchExits(w *watchedProcess) {
	for f := range w.fences {
		if _, wanted := l.exits[f]; wanted {
			l.closeExit(f)
			l.watchExit(f)
		}
	}
}

// closeExit needs l.mu.
func (l *Watch) closeExit(f schema.Fence) {
	exit := l.takeExit(f)
	if exit != nil {
		exit.Close()
	}
}

// takeExit makes the caller responsible for the Exit of a hold, which may be nil. It needs l.mu.
func (l *Watch) takeExit(f schema.Fence) Exit {
	exit := l.exits[f]
	delete(l.exits, f)
	return exit
}

// exitNotes returns the notes that must reach the table before the report of these holds. It returns each note once.
func (l *Watch) exitNotes(fences []schema.Fence) (notes []schema.NoteExit) {
	deadline := time.Now().Add(reapPatience)
	for _, f := range fences {
		l.mu.Lock()
		exit := l.takeExit(f)
		l.mu.Unlock()
		if exit == nil {
			continue
		}
		outcome := exit.Outcome(time.Until(deadline))
		exit.Close()
		if outcome != pidfd.Unknown {
			notes = append(notes, schema.NoteExit{Fence: f, Died: outcome == pidfd.Unclean})
		}
	}
	return notes
}

// sendNotes returns the notes that the cluster has not answered.
func (l *Watch) sendNotes(notes []schema.NoteExit) (left []schema.NoteExit, err error) {
	for i, note := range notes {
		err := l.Exited(l.Context, note)
		if err != nil {
			return notes[i:], err
		}
	}
	return nil, nil
}
