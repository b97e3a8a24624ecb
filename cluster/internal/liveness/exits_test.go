package liveness

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// exiting is a host on which all processes end in the same way.
type exiting struct {
	hiding
	exit fixedExit
}

func (h exiting) WatchExit(pidprobe.Process) Exit { return h.exit }

type fixedExit pidfd.Outcome

func (e fixedExit) Outcome(time.Duration) pidfd.Outcome { return pidfd.Outcome(e) }
func (fixedExit) Close()                                {}

// A process in doubt may only have inherited the holder's pid. So its clean exit must not pass for that of the job.
func TestOnlyACertainProcessEndsCleanly(t *testing.T) {
	const certain, doubted = 12, 11 // see hiding
	left, died := []schema.NoteExit{{Fence: 1}}, []schema.NoteExit{{Fence: 1, Died: true}}
	for name, c := range map[string]struct {
		pid     int32
		outcome pidfd.Outcome
		want    []schema.NoteExit
	}{
		"certain and clean":   {certain, pidfd.Clean, left},
		"certain and unclean": {certain, pidfd.Unclean, died},
		"doubted and clean":   {doubted, pidfd.Clean, nil},
		"doubted and unclean": {doubted, pidfd.Unclean, died},
	} {
		for where, process := range map[string]schema.Process{
			"on the host":               {Host: "here", PID: c.pid, Start: 3},
			"found late in a container": {Host: "pod", PID: 7, Start: 3, Boot: "boot/77"},
		} {
			t.Run(name+" "+where, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					got := notesAtTheEnd(t, process, c.pid, c.outcome)
					if !slices.Equal(got, c.want) {
						t.Errorf("the cluster gets the notes %+v, want %+v", got, c.want)
					}
				})
			})
		}
	}
}

// notesAtTheEnd lets a node adopt the hold of a named job, and ends its process, which has this pid on the host.
func notesAtTheEnd(t *testing.T, process schema.Process, pid int32, outcome pidfd.Outcome) (notes []schema.NoteExit) {
	reported := make(chan struct{})
	w := New(Config{
		Log: hclog.NewNullLogger(), Boot: "boot/" + ident.HostNamespace, Context: t.Context(), Run: func(f func()) { go f() },
		Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
		Exited:     func(_ context.Context, note schema.NoteExit) error { notes = append(notes, note); return nil },
		Report:     func(context.Context, schema.ProcessGone) error { close(reported); return nil },
	}, "here")
	c := &container{pid: unsure, watched: map[pidprobe.Process]bool{}, ended: map[int32]bool{}}
	err := w.Start(nil, func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
		c.died = dead
		return exiting{hiding{c}, fixedExit(outcome)}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	w.Adopt([]Hold{{Process: process, Fence: 1, WantsExit: true}}, nil, nil)
	c.mu.Lock()
	c.pid = pid
	c.mu.Unlock()
	time.Sleep(time.Minute)

	c.mu.Lock()
	c.pid, c.ended[pid] = gone, true
	c.reportDeaths()
	c.mu.Unlock()
	select {
	case <-reported:
	case <-time.After(time.Minute):
		t.Fatal("the node has not reported the end of the process")
	}
	return notes
}
