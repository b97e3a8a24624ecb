package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/internal/job"
)

const (
	// grace is the time between SIGTERM and SIGKILL when lockctl ends the command because the freeze
	// has ended too early.
	grace = 10 * time.Second
	// signalLag covers a race with Ctrl-C. lockctl starts the command's process in advance, and that
	// process waits for the freeze. Ctrl-C signals both, and the process may die before lockctl gets its
	// own signal. So when the process dies, lockctl waits this long to see whether a signal follows.
	signalLag = 100 * time.Millisecond
)

// freezeFor runs a command while everything is frozen. It sends an attached order, which ends when
// lockctl's connection to the node closes. freezeFor writes nothing while the freeze lasts, because
// the terminal may be frozen too.
func (p *program) freezeFor(ctx context.Context, f *freezeOptions, req api.OrderRequest, argv []string) error {
	ctx = context.WithoutCancel(ctx) // signals go to the command, and do not end ctx
	signals := job.Notify()
	defer job.Release(signals)
	j, err := job.Prepare(job.Options{Argv: argv, Signals: signals, LostSignal: syscall.SIGTERM, Grace: grace})
	if err != nil {
		return startError{err}
	}
	stop := interrupts{signals: signals, job: j}
	hold, err := p.takeLock(ctx, f.lock, &stop)
	if err != nil {
		j.Abandon()
		return err
	}
	defer hold.release(p)
	req.Fence = hold.fence()
	s, err := p.openOrder(ctx, req, &stop)
	if err != nil {
		j.Abandon()
		return err
	}
	defer s.close()
	o, err := s.awaitFrozen(ctx, &stop)
	if err != nil {
		j.Abandon()
		return err
	}
	changes := []string{"LOCKERD_ORDER=" + strconv.FormatUint(o.ID, 10)}
	if req.Fence != 0 {
		changes = append(changes, "LOCKER_LOCK="+f.lock, "LOCKER_FENCE="+strconv.FormatUint(req.Fence, 10))
	}
	if err := j.Open(changes, nil); err != nil {
		if sig := job.StartSignal(err); sig != 0 {
			return interrupted{sig}
		}
		return startError{err}
	}
	early := s.awaitCommand(j.Done(), o.ID)
	if early != nil {
		j.Lost()
	}
	exit := j.Wait()
	if early == nil {
		var last order
		if last, err = p.thawAttached(ctx, s, o.ID); err == nil {
			o, err = last, admin.StayedFrozen(last.OrderInfo)
		}
		early = err
	}
	s.close()
	hold.release(p)
	if f.verbose || o.partial() {
		p.printFrozen(&o)
	}
	switch {
	case exit.Left > 0:
		return fmt.Errorf("%w; %d processes of the command cannot be killed", early, exit.Left)
	case early != nil:
		return early
	case exit.Interrupted:
		return interrupted{syscall.SIGINT}
	case exit.Code != 0:
		return exitStatus(exit.Code)
	}
	return nil
}

// awaitCommand returns nil when done is closed, which means that the command has ended. If the
// freeze ends first, it returns an error that says why.
func (s *orderStream) awaitCommand(done <-chan struct{}, id uint64) error {
	for {
		select {
		case <-done:
			return nil
		case o, ok := <-s.orders:
			switch {
			case !ok:
				return fmt.Errorf("%w: order %d: lockctl has lost the connection to its node", errThawed, id)
			case o.Ended():
				return fmt.Errorf("%w: order %d: %s", errThawed, id, o.why())
			}
		}
	}
}

// thawAttached ends an order and returns its final state.
func (p *program) thawAttached(ctx context.Context, s *orderStream, id uint64) (last order, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout)
	defer cancel()
	go func() {
		// If the order has already ended, this request has no effect. The stream then says how
		// the order ended.
		if err := p.endOrder(ctx, id); err != nil {
			cancel()
		}
	}()
	for {
		select {
		case o, ok := <-s.orders:
			switch {
			case !ok:
				return last, fmt.Errorf("order %d may have %w: lockctl has lost the connection to its node", id, errThawed)
			case o.State == api.OrderClosed:
				return o, nil
			}
		case <-ctx.Done():
			return last, fmt.Errorf("order %d may have %w: no node has reported how the order ended", id, errThawed)
		}
	}
}

// printFrozen prints what each node has frozen, and how long that took.
func (p *program) printFrozen(o *order) {
	for _, n := range o.Nodes {
		fmt.Fprintf(p.errs, "lockctl: %s: %s, frozen within %v\n", plain(n.Node), plain(n.Text), time.Duration(n.TookMS)*time.Millisecond)
	}
	if len(o.Nodes) > 1 {
		fmt.Fprintf(p.errs, "lockctl: %v passed from the first freeze to the last\n", time.Duration(o.SpreadMS)*time.Millisecond)
	}
}

// interrupts contains the sources of the two events that can interrupt the wait for a lock or a
// freeze. One is a signal. The other is the death of the process that will run the command, which
// [job.Prepare] starts in advance.
type interrupts struct {
	signals <-chan os.Signal
	job     *job.Job // nil without a command
}

var errProcessEnded = fmt.Errorf("%w: the process that waited to execute the command has ended", errRefused)

// do calls f and returns its error. If an interrupt comes first, do cancels the context of f, waits
// for f to return, and returns an [interrupted] or errProcessEnded.
func (stop *interrupts) do(ctx context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answer := make(chan error, 1)
	go func() { answer <- f(ctx) }()
	var ended <-chan struct{}
	if stop.job != nil {
		ended = stop.job.Done()
	}
	var sig os.Signal
	select {
	case err := <-answer:
		return err
	case sig = <-stop.signals:
	case <-ended:
		select {
		case sig = <-stop.signals: // the terminal may have sent a signal to both processes
		case <-time.After(signalLag):
		}
	}
	cancel()
	<-answer
	if sig == nil {
		return errProcessEnded
	}
	return interrupted{sig.(syscall.Signal)}
}

// awaitFrozen waits until everything is frozen. After an error, the caller must end the order.
// For an attached order, closing the stream is enough.
func (s *orderStream) awaitFrozen(ctx context.Context, stop *interrupts) (o order, err error) {
	err = stop.do(ctx, func(ctx context.Context) error {
		for {
			select {
			case next, ok := <-s.orders:
				if !ok {
					return s.err
				}
				if o = next; o.Ended() {
					return fmt.Errorf("%w: %s", errRefused, o.why())
				}
				if o.State == api.OrderFrozen {
					return nil
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
	return o, err
}

// dryRun prints what each node would freeze. A dry run is a separate action and not a flag of the
// freeze. So no node can overlook it, and really freeze.
func (p *program) dryRun(ctx context.Context, req api.OrderRequest) error {
	req.Action, req.Attached = req.Action+freezer.ActionDryRun, true
	return p.runOrder(ctx, req, func(ctx context.Context, s *orderStream, id uint64) error {
		_, err := p.thawAttached(ctx, s, id)
		return err
	})
}

// runOrder sends an attached order, and waits until all nodes have done their work. The nodes report
// that as the state "frozen", even for a dry run, a checkpoint or a restart. runOrder then calls end
// to close the order, and prints each node's report.
func (p *program) runOrder(ctx context.Context, req api.OrderRequest, end func(context.Context, *orderStream, uint64) error) error {
	ctx = context.WithoutCancel(ctx)
	signals := job.Notify()
	defer job.Release(signals)
	stop := interrupts{signals: signals}
	s, err := p.openOrder(ctx, req, &stop)
	if err != nil {
		return err
	}
	defer s.close()
	o, err := s.awaitFrozen(ctx, &stop)
	switch {
	case err == nil:
		err = end(ctx, s, o.ID)
	case o.TimedOutIn == api.OrderFreezing && req.WithinMS != 0:
		err = fmt.Errorf("%w; try a longer --timeout (lockctl locks shows the state of the job's lock)", err)
	}
	if err != nil {
		return err
	}
	if p.json {
		return p.printJSON(o.raw)
	}
	for _, n := range o.Nodes {
		fmt.Fprintf(p.out, "%s: %s\n", plain(n.Node), plain(n.Text))
	}
	return nil
}
