package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file has the line of --verbose that says what happens to the lock if this host falls silent.

// outlookInterval is the time between two looks of outlookTeller.watch.
const outlookInterval = 2 * time.Second

// An outlookTeller prints each new answer.
type outlookTeller struct {
	s     *runState
	names string

	mu          sync.Mutex
	terms       holder.Terms
	told        string
	toldOfAgent bool

	pinnedBy, wouldPin, partPinnedBy string // see explain.Outlook
	partPinKind                      fact.Pin
}

// newOutlookTeller returns nil if the user sees no such line.
func (s *runState) newOutlookTeller(l *client.Locker) *outlookTeller {
	inCluster := !s.opt.Local && l.Fence() != 0 // a server of IPC::Locker has no fences
	if !s.opt.Verbose || !inCluster {
		return nil
	}
	return &outlookTeller{s: s, names: heldNames(l)}
}

// addOutlook adds the line to the frontend of a job below a shepherd.
func (s *runState) addOutlook(front *keep.Frontend, l *client.Locker, j *work.Job) {
	teller := s.newOutlookTeller(l)
	if teller != nil {
		front.Outlook = teller.setTerms
		front.Errands = append(front.Errands, func(ctx context.Context) { teller.watch(ctx, l, j) })
	}
}

// tellOutlook is for the modes without a shepherd, in which the answer never changes. writesTo is from refreshFiles.
func (s *runState) tellOutlook(l *client.Locker, writesTo string, noNode bool) {
	teller := s.newOutlookTeller(l)
	if teller != nil {
		teller.setTerms(holder.Terms{Lease: s.locker.Lease, Writes: holder.Writes{Path: writesTo, Named: true, NoNode: noNode}}, "")
	}
}

func (t *outlookTeller) setTerms(terms holder.Terms, pinnedBy string) {
	t.update(func() { t.terms, t.pinnedBy = terms, pinnedBy })
}

func (t *outlookTeller) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	change()
	o := t.s.outlook(t.terms, t.pinnedBy)
	o.WouldPin, o.PartPinnedBy, o.PartPinKind = transport.ToUTF8(t.wouldPin), t.partPinnedBy, t.partPinKind
	if line := o.String(); line != t.told {
		t.told = line
		t.s.notice("%s: %s", t.names, line)
	}
	if w := t.terms.Writes; w.Named && w.Path != "" && w.NoNode && !t.s.opt.AcceptLateWrites && !t.toldOfAgent {
		t.toldOfAgent = true
		t.s.notice("%s: --files needs an agent on this host: without one, the lock of a killed job stays held until somebody syncs here; "+
			"run an agent, or give --accept-late-writes", t.names)
	}
}

// watch is the errand that looks for the pins of which the renewals know nothing.
func (t *outlookTeller) watch(ctx context.Context, l *client.Locker, j *work.Job) {
	movesInSilence := t.s.locker.Failover > 0 || t.s.locker.Lease > 0
	for ctxtime.Sleep(ctx, outlookInterval) == nil {
		var wouldPin, partPinnedBy string
		var partPinKind fact.Pin
		var err error
		if !movesInSilence {
			wouldPin = cmp.Or(j.PinnedBy(), j.ForDriver().AskRelay().Pin)
		}
		if j.HasInnerCall() {
			partPinKind, partPinnedBy, err = pinOfParts(ctx, l)
		}
		if err == nil && ctx.Err() == nil { // without an answer, the last line stands
			t.update(func() { t.wouldPin, t.partPinnedBy, t.partPinKind = wouldPin, partPinnedBy, partPinKind })
		}
	}
}

// pinOfParts returns the cause of a pin among the holds of this host that are under the hold l, or "".
func pinOfParts(ctx context.Context, l *client.Locker) (kind fact.Pin, pinnedBy string, err error) {
	ctx, cancel := context.WithTimeout(ctx, explainTime)
	defer cancel()
	table, err := l.HostTable(ctx)
	slices.SortFunc(table.Holds, func(a, b client.HoldInfo) int { return cmp.Compare(a.Fence, b.Fence) }) // parents first
	within := map[uint64]bool{l.Fence(): true}
	for _, h := range table.Holds {
		if !within[h.Under] {
			continue
		}
		within[h.Fence] = true
		if h.Pinned {
			return explain.Facts(api.Hold(h)).Pin, cmp.Or(h.PinnedBy, "its job"), err
		}
	}
	return "", "", err
}

func (s *runState) outlook(t holder.Terms, pinnedBy string) explain.Outlook {
	o := explain.Outlook{Hold: api.Hold{
		Failover: t.Failover.Milliseconds(), Lease: t.Lease.Milliseconds(), Pinned: pinnedBy != "", PinnedBy: transport.ToUTF8(pinnedBy),
	}}
	o.Hold.PinKind, o.Writes = string(keep.PinKind(t)), t.Writes.Path != ""
	o.Replaceable = s.locker.Replace && !s.locker.Awaited
	failsOverAlone := s.locker.Divide != s.commonFence && t.Failover > 0 // see runPart
	o.Inner = s.locker.Divide != 0 && !failsOverAlone
	if s.locker.HoldLimit != client.NoLimit {
		o.Limit = s.locker.HoldLimit.Milliseconds()
	}
	switch {
	case s.opt.Stdio:
		o.ToMove = "--lease"
	case s.opt.Exec, s.opt.Process > 0:
		o.ToMove = "--hold"
	default:
		o.ToMove = "--failover"
	}
	if t.RisksLateWrites() {
		o.Risk, o.ToPin = transport.ToUTF8(t.Writes.Path), optionsToPin(t)
	}
	return o
}

// optionsToPin returns what a job must add to its command line, so that its writes keep the lock.
func optionsToPin(t holder.Terms) string {
	var options []string
	if t.Lease > 0 {
		options = append(options, "--lease 0")
	}
	if t.AcceptsLateWrites {
		options = append(options, "--no-accept-late-writes")
	}
	return strings.Join(options, " with ")
}
