package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

const (
	// closeTimeout bounds an orderly stop.
	closeTimeout = 5 * time.Second

	// failedTimeout bounds the stop of a node that has failed already.
	failedTimeout = time.Second

	// closeStepTimeout bounds each of two steps of Close: thawing this host, and handing over
	// leadership. Both steps count towards closeTimeout.
	closeStepTimeout = 2 * time.Second
)

// Close stops the node. It thaws this host, sends waiting clients to other nodes, hands over
// leadership, and closes the files on disk. If ctx ends or closeTimeout passes first, Close stops
// waiting, and may leave the files and the Executor open.
func (n *Node) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	if n.closing.Swap(true) {
		select { // another call of Close is already running
		case <-n.closed:
		case <-ctx.Done():
		}
		return nil
	}
	defer close(n.closed)

	n.thawAll(ctx)
	if n.clients != nil {
		n.clients.Move(ctx, n.roster.otherNodes())
	}
	n.handOver(ctx)
	if n.clients != nil {
		n.clients.Close()
	}
	if n.roster.gossip != nil {
		n.roster.gossip.Close()
		if n.cfg.Agent {
			n.router.sayGoodbye(ctx)
		}
	}

	n.life.Stop(ErrClosed)
	failed, retired := n.Err() != nil, errors.Is(n.Err(), ErrRemoved)

	if failed && !retired {
		// A failed disk may block Raft for ever, and with it everything that waits for Raft.
		var short context.CancelFunc
		ctx, short = context.WithTimeout(ctx, failedTimeout)
		defer short()
	}
	var errs []error
	var closers []func() error
	if n.server != nil {
		errs, closers = append(errs, n.server.stop(ctx)), n.server.closers
	}
	switch {
	case n.mux != nil:
		errs = append(errs, ignoreClosed(n.mux.Close()))
	case n.cfg.PeerListener != nil:
		errs = append(errs, ignoreClosed(n.cfg.PeerListener.Close()))
	}
	if err := waitFor(ctx, func() error { n.life.Wait(); return nil }); err != nil {
		errs = append(errs, err)
	} else {
		for _, c := range closers {
			errs = append(errs, c())
		}
		if n.cfg.Executor != nil {
			errs = append(errs, n.cfg.Executor.Close())
		}
	}
	n.events.Close()
	errs = append(errs, n.liveness.Close(), n.watches.local.Close())
	if failed {
		return nil // Err has the cause; the errors collected here only follow from it
	}
	n.life.Finish()
	return errors.Join(errs...)
}

// thawAll thaws everything that is frozen on this host, and reports that to the lock table.
func (n *Node) thawAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, closeStepTimeout)
	defer cancel()
	n.orders.Stop(ctx)
}

// handOver gives leadership to another server. That server starts an election at once, which is faster
// than waiting for the heartbeat timeout.
func (n *Node) handOver(ctx context.Context) {
	if lead := n.router.leading.Load(); lead == nil || len(lead.server.raftServers()) < 2 {
		return
	}
	if errors.Is(n.Err(), raftstore.ErrDisk) {
		return // Raft is blocked on the failed disk, and would never answer
	}
	ctx, cancel := context.WithTimeout(ctx, closeStepTimeout)
	defer cancel()
	if _, err := n.Transfer(ctx, ""); err != nil {
		n.log.Warn("cannot hand leadership over; the other servers will elect a leader", "error", err)
	}
}

// ignoreClosed drops the error of closing something that is already closed.
func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// waitFor calls f and returns its error. If ctx ends first, waitFor leaves f running.
func waitFor(ctx context.Context, f func() error) error {
	ch := make(chan error, 1)
	go func() { ch <- f() }()
	select {
	case err := <-ch:
		return err
	case <-ctx.Done():
		return fmt.Errorf("not finished in time: %w", context.Cause(ctx))
	}
}
