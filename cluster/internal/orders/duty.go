package orders

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// thawPause is the pause before a failed thaw is tried again.
const thawPause = time.Second

// duty is this node's part of one order. It has two goroutines: [duty.run] does the work, and
// [duty.report] sends its state to the table. They are separate so that a thaw never waits for the
// cluster.
type duty struct {
	orders *Duties
	order  schema.OrderID
	inc    schema.Incarnation
	task   Task

	ctx         context.Context // ends with the order
	cancel      context.CancelFunc
	allReady    chan struct{} // closed when all nodes are ready
	mustUndo    chan struct{} // closed when this node has to thaw, or to give up what it has prepared
	prepareTold chan struct{} // closed when the table has this node's first report on the order, or when this node stops
	freezeDone  chan struct{} // closed when the order is frozen here, or will never be

	// Guarded by orders.mu.
	cause     schema.ThawCause // why mustUndo was closed
	reason    string           // why the order has ended, as far as it is known
	renewable Prepared         // the prepared task whose guard waits for renewals; nil if there is none

	mu     sync.Mutex
	latest *schema.OrderReport // the latest report for the table; it replaces all earlier ones
	wake   chan struct{}
}

func newDuty(s *Duties, o *schema.Order, inc schema.Incarnation) *duty {
	d := &duty{
		orders: s, order: o.ID, inc: inc,
		task: Task{
			Order: uint64(o.ID), Action: o.Action, Spec: o.Spec, By: o.By, Locks: s.Locks(o.By),
			Timeout: timeoutOf(o.Timeout), Lease: leasePerGrace * s.Grace,
		},
		allReady: make(chan struct{}), mustUndo: make(chan struct{}), prepareTold: make(chan struct{}), freezeDone: make(chan struct{}), wake: make(chan struct{}, 1),
	}
	d.ctx, d.cancel = context.WithCancel(s.Context)
	return d
}

// leasePerGrace is Task.Lease as a multiple of Config.Grace. A task's guard, a separate process,
// thaws if the node does not renew the lease in time. The node itself thaws after one Grace, so the
// guard has to thaw only if the node hangs.
const leasePerGrace = 2

// renew extends the lease of each prepared task. askLeader calls it when the leader has answered a
// question, and passes the time when that question was sent. If that was more than Grace ago, renew
// does nothing, because the node may have lost the leader since. This can happen if lockerd itself
// was stopped for a while.
func (s *Duties) renew(sent time.Time) {
	if time.Since(sent) > s.Grace {
		return
	}
	var tasks []Prepared
	s.mu.Lock()
	for _, d := range s.duties {
		if d.renewable != nil {
			tasks = append(tasks, d.renewable)
		}
	}
	s.mu.Unlock()
	for _, p := range tasks {
		p.Renew()
	}
}

// setRenewable stores the duty's prepared task, so that Duties.renew renews its lease.
func (d *duty) setRenewable(prepared Prepared) {
	d.orders.mu.Lock()
	defer d.orders.mu.Unlock()
	d.renewable = prepared
}

// timeoutOf converts an order's timeout, where 0 means none, to Task.Timeout.
func timeoutOf(t schema.Millis) time.Duration {
	if t == 0 {
		return -1
	}
	return time.Duration(min(t, math.MaxInt64/schema.Millis(time.Millisecond))) * time.Millisecond
}

// learn advances the duty to the order's state s. If o is not nil, it supplies the reason why the
// order has ended. The caller holds orders.mu.
func (d *duty) learn(s schema.OrderState, o *schema.Order) {
	if s >= schema.OrderThawing {
		if o != nil && d.reason == "" {
			d.reason = view.Reason(o)
		}
		d.end(schema.ThawAsked)
		return
	}
	if s >= schema.OrderFreezing {
		select {
		case <-d.allReady:
		default:
			close(d.allReady)
		}
	}
}

// end tells run to undo the duty. The caller holds orders.mu.
func (d *duty) end(cause schema.ThawCause) {
	if d.cause == schema.ThawNone {
		d.cause = cause
		close(d.mustUndo)
		d.cancel()
	}
}

// ended says why the duty has to be undone. The cause is ThawNone if it does not have to be.
func (d *duty) ended() (schema.ThawCause, string) {
	d.orders.mu.Lock()
	defer d.orders.mu.Unlock()
	if d.cause == schema.ThawNone && d.orders.Context.Err() != nil {
		return schema.ThawStopping, ""
	}
	return d.cause, d.reason
}

// run carries out the duty, from its preparation to the last report.
func (d *duty) run() {
	defer d.cancel()
	freezeDone := sync.OnceFunc(func() { close(d.freezeDone) })
	defer freezeDone()
	s := d.orders
	log := s.Log.With("order", d.order, "action", d.task.Action, "by", d.task.By)
	if cause, _ := d.ended(); cause != schema.ThawNone {
		d.setReport(schema.OrderReport{State: schema.PartThawed, Cause: cause})
		return
	}
	d.awaitEarlierPrepared()
	prepared, err := d.prepare()
	if err != nil {
		if cause, _ := d.ended(); cause != schema.ThawNone {
			log.Info("order ended before it was prepared", "cause", cause)
			d.setReport(schema.OrderReport{State: schema.PartThawed, Cause: cause})
			return
		}
		log.Warn("order refused", "reason", err)
		d.setReport(schema.OrderReport{State: schema.PartFailed, Text: err.Error()})
		return
	}
	d.setRenewable(prepared)
	d.setReport(schema.OrderReport{State: schema.PartReady})
	if d.awaitAllReady(prepared) {
		d.awaitEarlierFrozen()
		began := time.Now()
		text, err := prepared.Freeze(d.ctx)
		freezeDone()
		if err != nil {
			d.undo(prepared) // ends the guard, and thaws anything that Freeze has left frozen
			if cause, _ := d.ended(); cause != schema.ThawNone {
				log.Info("order ended before it was carried out", "cause", cause)
				d.setReport(schema.OrderReport{State: schema.PartThawed, Cause: cause})
				return
			}
			log.Warn("order failed", "error", err)
			d.setReport(schema.OrderReport{State: schema.PartFailed, Text: err.Error()})
			return
		}
		took := time.Since(began)
		log.Info("order carried out", "what", text, "took", took)
		d.setReport(schema.OrderReport{State: schema.PartFrozen, Text: text, Took: schema.Millis(took / time.Millisecond)})
		select {
		case <-d.mustUndo:
		case <-s.Context.Done():
		case <-prepared.Done():
		}
	}
	d.thaw(prepared)
}

// thaw undoes the task, unless the task has already ended by itself. In both cases, thaw reports the
// cause.
func (d *duty) thaw(prepared Prepared) {
	own := true // the task has ended by itself, and not because of the thaw
	select {
	case <-prepared.Done():
	default:
		// Done is still open, but the task may already be thawing by itself, for example because
		// its deadline has passed. The report must say so, because some processes or file systems
		// then thawed before the order ended. So thaw first, and then look at prepared.Cause. The
		// cause "asked" proves that this call started the thaw. Any other cause, "failed" included,
		// may belong to a thaw that the guard began earlier.
		d.undo(prepared)
		cause := prepared.Cause() // empty if this node stops before the thaw is complete
		own = cause != "" && causeOf(cause) != schema.ThawAsked
	}
	cause, reason := d.ended()
	r := schema.OrderReport{State: schema.PartThawed, Cause: cause}
	if own {
		r.Cause = causeOf(prepared.Cause())
		if err := prepared.Err(); err != nil {
			r.Text = err.Error()
		}
	}
	d.orders.Log.Info("order undone", "order", d.order, "action", d.task.Action, "by", d.task.By, "cause", r.Cause, "reason", reason)
	d.setReport(r)
}

// causeOf translates the result of [Prepared.Cause]. Both "guard" and "failed" become ThawGuard;
// [Prepared.Err] has the details.
func causeOf(s string) schema.ThawCause {
	switch s {
	case "deadline":
		return schema.ThawDeadline
	case "asked":
		return schema.ThawAsked
	case "quorum":
		return schema.ThawQuorum
	case "local":
		return schema.ThawLocal
	}
	return schema.ThawGuard
}

func (d *duty) prepare() (Prepared, error) {
	s := d.orders
	if s.Executor == nil {
		return nil, fmt.Errorf("executors are off on %s: start lockerd there with --executors, as root; lockctl init --executors writes the files for that", s.Name)
	}
	return s.Executor.Prepare(d.ctx, d.task)
}

// awaitEarlierPrepared waits until the table has this node's first report on each earlier order.
//
// Two orders for the same target block each other. Suppose that node A began with order 1, and node
// B with order 2. Then neither order could be carried out on both nodes. With this wait, each node
// reports on order 1 before it prepares order 2. If both orders need the same nodes, order 1 is
// therefore the first for which all nodes are ready.
func (d *duty) awaitEarlierPrepared() {
	d.awaitClosed(d.orders.preparedBefore(d.order))
}

// awaitClosed waits until all the channels are closed, or the order ends.
func (d *duty) awaitClosed(list []<-chan struct{}) {
	for _, ch := range list {
		select {
		case <-ch:
		case <-d.ctx.Done():
			return
		}
	}
}

// preparedBefore returns the prepareTold channels of the orders before id.
func (s *Duties) preparedBefore(id schema.OrderID) (list []<-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.duties {
		if d.order < id {
			list = append(list, d.prepareTold)
		}
	}
	return list
}

// awaitEarlierFrozen waits until this node has frozen each earlier order for which all nodes are
// ready.
//
// Suppose that orders 1 and 2 are both ready before either is frozen. Without this wait, node A
// could freeze order 1 first and node B order 2, and the two orders could block each other.
func (d *duty) awaitEarlierFrozen() {
	d.awaitClosed(d.orders.frozenBefore(d.order))
}

// frozenBefore returns the freezeDone channels of the orders before id. It leaves out
// the orders for which some node is not ready yet.
func (s *Duties) frozenBefore(id schema.OrderID) (list []<-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.duties {
		if d.order >= id {
			continue
		}
		select {
		case <-d.allReady:
			list = append(list, d.freezeDone)
		default:
		}
	}
	return list
}

// awaitAllReady waits until all nodes are ready. It returns false if the duty or its task ends
// first; the caller must not freeze then.
//
// The message that all nodes are ready may be stale, and this node may have lost the leader since.
// So awaitAllReady also waits for a fresh answer from the leader (askLeader): see Duties.answered.
func (d *duty) awaitAllReady(prepared Prepared) bool {
	for _, ch := range [...]<-chan struct{}{d.allReady, d.orders.leaderAnswered()} {
		select {
		case <-ch:
		case <-d.mustUndo:
			return false
		case <-prepared.Done():
			return false
		case <-d.orders.Context.Done():
			return false
		}
	}
	select {
	case <-d.mustUndo:
		return false
	default:
		return true
	}
}

// undo thaws, and retries a failed thaw until the task is done. If the node stops first,
// the guard has to thaw.
func (d *duty) undo(prepared Prepared) {
	s := d.orders
	for {
		err := prepared.Thaw()
		if err == nil {
			return
		}
		s.Log.Error("cannot thaw; will retry", "order", d.order, "error", err)
		select {
		case <-prepared.Done():
			return
		case <-s.Context.Done():
			return
		case <-time.After(thawPause):
		}
	}
}

// setReport hands a report to the goroutine that sends reports to the table.
func (d *duty) setReport(r schema.OrderReport) {
	r.Order, r.Node, r.Text = d.order, d.inc, oneLine(r.Text)
	d.mu.Lock()
	d.latest = &r
	d.mu.Unlock()
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// report sends each new report to the table, and retries after errors. It returns when the cluster
// has answered a final report (PartFailed or PartThawed), or when the node stops.
func (d *duty) report() {
	s := d.orders
	defer d.orders.done(d)
	told := sync.OnceFunc(func() { close(d.prepareTold) })
	defer told()
	for {
		select {
		case <-d.wake:
		case <-s.Context.Done():
			return
		}
		for {
			d.mu.Lock()
			r := *d.latest
			d.mu.Unlock()
			res, err := s.Submit(s.Context, r)
			if err == nil && res.Code == schema.Refused {
				s.Log.Error("the cluster refused this node's report about an order", "order", d.order, "report", r, "reason", res.Reason)
			}
			if err == nil && r.State >= schema.PartFailed {
				return
			}
			if err == nil {
				told()
				break
			}
			if s.Context.Err() != nil {
				return
			}
			s.Log.Debug("cannot report the state of an order yet; will retry", "order", d.order, "error", err)
			_ = ctxtime.Sleep(s.Context, submitPause)
		}
	}
}

// oneLine replaces control characters and invalid UTF-8, and cuts the text to schema.MaxOrderText bytes.
func oneLine(s string) string {
	s = strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(strings.TrimSpace(s), "?"))
	if len(s) > schema.MaxOrderText {
		s = strings.ToValidUTF8(s[:schema.MaxOrderText-3], "") + "..."
	}
	return s
}

// submitPause is the pause before a command that found no leader is sent again.
const submitPause = 100 * time.Millisecond
