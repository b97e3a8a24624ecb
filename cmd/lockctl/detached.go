package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// An order without a command needs only the nodes that it freezes. Suppose that lockctl asks the server s1 to freeze db1,
// and s1 is killed while lockctl waits for the freeze. lockctl then fails, but the order goes on. The error names the order,
// or refers to lockctl orders if lockctl has not got its number yet.

// errOrderMayExist warns of an order that lockctl cannot end, because it lacks the order's number.
var errOrderMayExist = errors.New("the order may exist, and then lasts until its timeout: see lockctl orders")

// freezeAndLeave freezes, prints the order's number, and leaves everything frozen. If any step fails,
// even printing the number, it thaws again.
func (p *program) freezeAndLeave(ctx context.Context, f *freezeOptions, req api.OrderRequest) error {
	if p.out.IsClosed() {
		return fmt.Errorf("%w: the standard output is closed, so the order's number would be lost; nothing was frozen", getopt.ErrOutput)
	}
	ctx = context.WithoutCancel(ctx)
	signals := job.Notify()
	defer job.Release(signals)
	// Catch SIGPIPE, so that a write to a pipe without a reader returns an error and does not
	// end this process.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	stop := interrupts{signals: signals}
	hold, err := p.takeLock(ctx, f.lock, &stop)
	if err != nil {
		return err
	}
	defer hold.release(p)
	req.Fence, req.ReleaseLock = hold.fence(), f.lock != ""
	// Pass an empty interrupts value, so that no signal interrupts the wait for the node's answer.
	// Without the order's number from that answer, lockctl could not end the order, and the order
	// would last until its timeout.
	s, err := p.openOrder(ctx, req, &interrupts{})
	if err != nil {
		if errors.Is(err, errNoAnswer) && !errors.Is(err, admin.ErrNotSent) {
			fmt.Fprintln(p.errs, "lockctl:", errOrderMayExist)
		}
		return err
	}
	defer s.close()
	o, err := s.awaitFrozen(ctx, &stop)
	if err == nil {
		err = hold.handOver(ctx)
	}
	if err == nil {
		if f.verbose || o.partial() {
			p.printFrozen(&o)
		}
		if p.json {
			err = p.printJSON(o.raw)
		} else {
			_, err = fmt.Fprintln(p.out, o.ID)
		}
	}
	if err == nil {
		// Printing can block, and the freeze may have ended meanwhile.
		err = p.stillFrozen(ctx, o.ID)
	}
	if err != nil {
		if e := p.thawAfterFailure(ctx, s, o); e != nil {
			fmt.Fprintf(p.errs, "lockctl: %v\n", e)
		}
	}
	return err
}

// stillFrozen returns an error if an order has ended.
func (p *program) stillFrozen(ctx context.Context, id uint64) error {
	all, err := ask(ctx, p, with((*admin.Client).Orders, true))
	if err != nil {
		return err
	}
	i := slices.IndexFunc(all, func(o api.OrderInfo) bool { return o.ID == id })
	switch {
	case i < 0:
		return fmt.Errorf("%w: order %d has ended", errThawed, id)
	case all[i].Ended():
		return fmt.Errorf("%w: order %d: %s", errThawed, id, explain.OrderEnd(all[i]))
	}
	return nil
}

// thawAfterFailure ends the order o, unless it has already ended. If no state of the order has
// arrived yet (o.ID is 0), it first reads the order's number from s.
func (p *program) thawAfterFailure(ctx context.Context, s *orderStream, o order) error {
	if o.Ended() {
		return nil
	}
	if o.ID == 0 {
		select {
		case first, ok := <-s.orders:
			if !ok {
				return errOrderMayExist
			}
			if first.Ended() {
				return nil
			}
			o = first
		case <-time.After(p.timeout):
			return errOrderMayExist
		}
	}
	if err := p.endOrder(ctx, o.ID); err != nil {
		return fmt.Errorf("order %d may last until its timeout; thaw it through another node: %w", o.ID, err)
	}
	return nil
}
