package main

import (
	"context"
	"encoding/json"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

// will adds the options for hooks and logs to a work.Will.
type will struct {
	work.Will
	Common    uint64   // see runState.jobFence
	OnLostRun string   // in the form of transport.ToUTF8
	Log       *jobLog  // nil without --log
	Files     []string // see jobFiles.pathsForWill
	ID        string   // for the keeper, the mark of the command's processes: see newID
	Named     bool     // for the keeper: the job has a name, so its check needs the exit status

	Neighbours  *netfs.Neighbours // see netfs.Files
	NamedWrites *fact.Writes      // see jobFiles
}

// describe describes the hold l, which is tied to the process pid.
func (s *runState) describe(l *client.Locker, pid int) *will {
	g, o := l.Grant(), &s.locker
	return &will{
		Will: work.Will{
			Ref: holdref.Of(l, o, s.opt.Config, s.opt.Local), Terms: s.holderTerms(),
			PID: pid, Slots: g.Slots, Takes: g.Takes,
			Since: g.Since, Limit: o.HoldLimit, Once: o.Once, Notice: o.Notice,
		},
		Common: s.commonFence, OnLostRun: transport.ToUTF8(s.onLostRun()), Log: s.log, Files: s.files.pathsForWill(),
		Neighbours: s.files.Neighbours, NamedWrites: s.files.named,
	}
}

func (w *will) encode() []byte {
	text, _ := json.Marshal(w) // cannot fail for these types
	return text
}

func (w *will) decode(text []byte) error { return json.Unmarshal(text, w) }

// inherit runs in the shepherd when lockersh has ended before its job. It does what lockersh would
// have done: see job.Heir.
func inherit(processes *job.Job, text []byte) {
	hasJob.Store(true)
	defer flushMessages()
	var w will
	err := w.decode(text)
	if err == nil {
		writesAtEnd.Store(w.Terms.Checkpoints.Restores)
		j, log := w.Job(processes), w.Log.inherited()
		hook := &lostHook{command: transport.FromUTF8(w.OnLostRun), commonFence: w.Common}
		frontend := func(l *client.Locker) keep.Frontend {
			front := jobFrontend(l, j, hook, w.files(log))
			front.Errands = append(front.Errands, func(ctx context.Context) { w.releaseKilledParts(ctx, l, j) })
			front.Deliver = w.startCourier
			if processes != nil {
				followClients(&front, l, j, w.Ref, w.Clients, func([]handoff.Client) {})
			}
			return front
		}
		err = w.Open().RunShepherd(context.Background(), j.ForDriver(), frontend)
		hook.wait(nil)
	}
	if err != nil && processes != nil {
		processes.Wait() // the hold is still tied to this process
	}
}

// standIn runs in the shepherd while lockersh is stopped: see keep.Adoption.StandIn.
func standIn(ctx context.Context, processes *job.Job, text []byte) {
	var w will
	err := w.decode(text)
	if err == nil {
		j := w.Job(processes)
		go j.Watch(ctx)
		w.Open().StandIn(ctx, j.ForDriver())
	}
}
