package call

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file prints the line of --verbose that says what happens to the lock if this host loses contact with the cluster.

// outlookInterval is the time between two looks of outlookTeller.watch.
const outlookInterval = 2 * time.Second

// An outlookTeller prints each new answer.
type outlookTeller struct {
	s      *Call
	names  string
	toMove string // the option that lets the lock of this mode move

	mu          sync.Mutex
	terms       holder.Terms
	told        string
	toldOfAgent bool

	pinnedBy, wouldPin, partPinnedBy string // see explain.Outlook
	partPinKind                      fact.Pin
}

// newOutlookTeller returns nil if the user sees no such line.
func (s *Call) newOutlookTeller(l *locker.Locker, toMove string) *outlookTeller {
	inCluster := !s.Opt.Local && l.Fence() != 0 // a server of IPC::Locker has no fences
	if !s.Opt.Verbose || !inCluster {
		return nil
	}
	return &outlookTeller{s: s, names: query.HeldNames(l), toMove: toMove}
}

// AddOutlook adds the line to the frontend of a job below a shepherd.
func (s *Call) AddOutlook(front *keep.Frontend, l *locker.Locker, j *work.Job) {
	teller := s.newOutlookTeller(l, "--failover")
	if teller != nil {
		front.Outlook = teller.setTerms
		front.Tasks = append(front.Tasks, func(ctx context.Context) { teller.watch(ctx, l, j) })
	}
}

// TellOutlook is for the modes without a shepherd, in which the answer never changes. writesTo is from Refresher.Refresh.
func (s *Call) TellOutlook(l *locker.Locker, writesTo string, noNode bool, toMove string) {
	teller := s.newOutlookTeller(l, toMove)
	if teller != nil {
		teller.setTerms(holder.Terms{Lease: s.Request.Lease, Writes: holder.Writes{Path: writesTo, Named: true, NoNode: noNode}}.Under(l.MoveAfter()), "")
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
	o.ToMove = t.toMove
	o.WouldPin, o.PartPinnedBy, o.PartPinKind = transport.ToUTF8(t.wouldPin), t.partPinnedBy, t.partPinKind
	if line := o.String(); line != t.told {
		t.told = line
		t.s.Notice("%s: %s", t.names, line)
	}
	if w := t.terms.Writes; w.Named && w.Path != "" && w.NoNode && !t.s.Opt.AcceptLateWrites && !t.toldOfAgent {
		t.toldOfAgent = true
		t.s.Notice("%s: --files needs an agent on this host: without one, the lock of a killed job stays held until somebody syncs here; "+
			"run an agent, or give --accept-late-writes", t.names)
	}
}

// watch is the background task that looks for the pins of which the renewals know nothing.
func (t *outlookTeller) watch(ctx context.Context, l *locker.Locker, j *work.Job) {
	movesInSilence := t.s.Request.Failover > 0 || t.s.Request.Lease > 0 || l.MoveAfter() > 0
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
func pinOfParts(ctx context.Context, l *locker.Locker) (kind fact.Pin, pinnedBy string, err error) {
	ctx, cancel := context.WithTimeout(ctx, query.ExplainTime)
	defer cancel()
	table, err := l.HostTable(ctx)
	slices.SortFunc(table.Holds, func(a, b locker.HoldInfo) int { return cmp.Compare(a.Fence, b.Fence) }) // parents first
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

func (s *Call) outlook(t holder.Terms, pinnedBy string) explain.Outlook {
	o := explain.Outlook{Hold: api.Hold{
		Failover: t.Failover.Milliseconds(), Lease: t.Lease.Milliseconds(), Pinned: pinnedBy != "", PinnedBy: transport.ToUTF8(pinnedBy),
	}}
	o.Hold.PinKind, o.Writes = string(keep.PinKind(t)), t.Writes.Path != ""
	o.Ruled, o.MayBeRuled = t.Ruled, s.Request.MoveRule != locker.NoMoveRule && s.Request.Ticket == "" && s.Request.Divide == 0
	o.Replaceable = s.Request.Replace && !s.Request.Awaited
	failsOverAlone := s.Request.Divide != s.CommonFence && t.Failover > 0 // see runPart
	o.Inner = s.Request.Divide != 0 && !failsOverAlone
	if s.Request.HoldLimit != locker.NoLimit {
		o.Limit = s.Request.HoldLimit.Milliseconds()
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
