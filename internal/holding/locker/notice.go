package locker

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// limitLag is how long Unlock waits for the cluster to reach a hold limit that the client has reached.
const limitLag = 500 * time.Millisecond

// guests has the Lockers of this process that hold a lock for a Client under a ticket. The value is true
// if the program itself has ended the reservation. It then wants to finish its work, and is not told to stop.
var guests sync.Map

// BeginGuest lets the hold go on if this process itself ends the reservation of its ticket. Call EndGuest after the release.
func (l *Locker) BeginGuest() { guests.Store(l, false) }

// EndGuest takes back BeginGuest.
func (l *Locker) EndGuest() { guests.Delete(l) }

func spareGuests(ticket transport.Ticket) {
	for l := range guests.Range {
		if l.(*Locker).opts.ticket == ticket {
			guests.CompareAndSwap(l, false, true)
		}
	}
}

// Ending says whether a Loss has only begun the hold's notice: see Options.Notice. If so, it returns a
// channel that is closed when the hold is over, and also by Unlock and Close. Otherwise it returns nil.
func (l *Locker) Ending() <-chan struct{} {
	if h := l.current.Load(); h != nil && h.ending.Load() {
		return h.done
	}
	return nil
}

// beginEnding reports a loss, although the hold and its monitor go on: see Options.Notice.
func (h *hold) beginEnding(loss Loss) {
	h.ending.Store(true)
	h.lose(loss)
}

// noteEnding handles the reply "ending", and ignores all others.
func (h *hold) noteEnding(r transport.Reply) {
	if r.Kind != transport.ReplyEnding || r.Fence != h.Fence {
		return
	}
	why := Loss{Cause: r.Cause, By: r.By}
	h.noticeRuns = h.noticeRuns || !h.lastsWhileRenewed(why)
	if why.GivesWay() && h.l.opts.Hooks.GiveWay != nil {
		h.l.opts.Hooks.GiveWay(why)
		return
	}
	h.confirmed.Store(true)
	if spared, _ := guests.Load(h.l); spared != true || r.Cause != CauseUnreserved {
		h.beginEnding(why)
	}
}

// lastsWhileRenewed reports whether each renewal certainly gives a whole term to a hold that ends for this reason.
func (h *hold) lastsWhileRenewed(why Loss) bool {
	o := &h.l.opts
	isGuest := o.Ticket != "" && o.Divide == 0
	awaitedByNewer := o.Awaited && why.Cause == CauseReplaced
	return why.GivesWay() || isGuest || awaitedByNewer
}

// noteTerm notes that a server has confirmed a term, for a request that was sent at the given time.
func (h *hold) noteTerm(sent time.Duration) {
	h.renewed = sent
	if !h.noticeRuns {
		h.beforeNotice = sent
	}
}

// termStart returns the time from which the holder may count its term. The table gives no more time for a renewal
// after the end of a notice: see schema.Hold.EndingTime. A holder that was cut off knows only that the notice began after
// its last contact.
func (h *hold) termStart() time.Duration {
	if !h.noticeRuns || !h.failsOver() {
		return h.renewed
	}
	earliestEnd := h.beforeNotice + min(h.l.opts.Notice, transport.MaxNotice)
	return max(h.Since, min(h.renewed, earliestEnd))
}

// advance is like left. But a hold begins to end at its limit if it has a notice, and at its warningTime. It then has more time.
func (h *hold) advance(now time.Duration) (Loss, time.Duration) {
	loss, left := h.left(now)
	staysHeld := loss.Cause == CauseFailover || loss.Cause == CauseLimit && h.l.opts.Notice > 0
	if left <= 0 && staysHeld {
		h.beginEnding(loss)
		loss, left = h.left(now)
	}
	h.lapsed = left <= 0
	return loss, left
}

// awaitConfirmation waits until the cluster knows that the hold is ending. The client's clock may
// reach the hold limit first, and the cluster would record an earlier release as an ordinary one.
func (h *hold) awaitConfirmation(ctx context.Context) {
	const step = 5 * time.Millisecond
	for range limitLag / step {
		awaitsLimit := h.ending.Load() && !h.confirmed.Load() && !h.mayMove()
		if !awaitsLimit || ctxtime.Sleep(ctx, step) != nil {
			return
		}
	}
}

// releaseEnding releases an ending hold. It reports a failure only for a hold that outlasts its notice.
func (h *hold) releaseEnding(ctx context.Context) error {
	patience := AnswerTime
	if deadline, given := ctx.Deadline(); given && h.outlastsNotice() {
		patience = time.Until(deadline)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	// A job that was told to stop may exit with 0. Only Succeed says that its work is done, as Options.Retry needs to know.
	// But a failure must be told if the cause does not show it: if only the client's clock has reached the limit, or
	// if the hold is a guest's that has promised no status.
	if !h.confirmed.Load() {
		h.noteOwnLoss()
	}
	o := &h.l.opts
	isGuest := o.Ticket != "" || o.Divide != 0
	causeTellsNothing := !h.confirmed.Load() || isGuest && !o.Job.Reports
	showsFailure := h.exit.Died || h.exit.Known && h.exit.Status != 0 && causeTellsNothing
	if !h.exit.Success && !showsFailure {
		h.exit = transport.Exit{NotRun: h.exit.NotRun}
	}
	err := h.l.release(ctx, h)
	if isOver(err) {
		return nil
	}
	h.releaseLater()
	if h.outlastsNotice() {
		return err
	}
	return nil
}

// statusLost is lockersh's exit status for a job that has lost its lock.
const statusLost = 76

// noteOwnLoss gives the status of a failure to a run that only the client's clock has ended, if the cluster
// would see none otherwise.
func (h *hold) noteOwnLoss() {
	o := &h.l.opts
	needsStatus := o.statesCall() && !o.Job.Reports
	hasResult := h.exit.Success || h.exit.NotRun || h.exit.Status != 0
	if needsStatus && !hasResult {
		h.exit = transport.Exit{Known: true, Status: statusLost}
	}
}

// owesReport reports whether the client's clock has ended the hold of a named or failed job without a notice. The
// cluster may still have that hold, and would take a normal exit of its process for no failure.
func (h *hold) owesReport() bool {
	o := &h.l.opts
	isNamed := o.Job.Name != "" || o.ages()
	hasFailed := o.Record && h.exit.Known && h.exit.Status != 0
	hasResult := isNamed || hasFailed
	return h.lapsed && hasResult && !o.Job.Reports && !h.isAdopted()
}

// isAdopted reports whether another Locker has asked for the hold.
func (h *hold) isAdopted() bool { return h.ID != h.l.lastID }

// ReportLapse releases the hold of Locker.lapsed as a failure. It may free the lock, so only the user's own
// release may call it: the work has stopped only then.
func (l *Locker) ReportLapse(ctx context.Context) {
	h := l.lapsed.Swap(nil)
	if h == nil {
		return
	}
	h.noteOwnLoss()
	h.releaseLater()
	ctx, cancel := context.WithTimeout(ctx, reportTime)
	defer cancel()
	_ = l.unsettled.Wait(ctx) // the release goes on in the background
}

// outlastsNotice reports whether the next holder may wait for the release of this ending hold after its notice.
// An adopted hold counts, because its Locker may lack the options of the request.
func (h *hold) outlastsNotice() bool {
	o, loss := &h.l.opts, h.loss.Load()
	mayKeepOuterHold := o.Divide != 0 && o.Failover > 0 // it does if it has ever been pinned
	awaitedByNewer := o.Awaited && loss.Cause == CauseReplaced
	awaitsPause := h.times().Failover > o.Notice
	return loss.GivesWay() || o.Ticket != "" || mayKeepOuterHold || awaitedByNewer || awaitsPause || h.isAdopted()
}
