package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
)

const (
	// stopTime is how long a node may take to stop, not counting hooks.
	stopTime = 5 * time.Second

	// extendEvery is the time between two messages to systemd that ask for more time while
	// hooks run. extendStop is the message: see sd_notify(3).
	extendEvery = time.Second
	extendStop  = "EXTEND_TIMEOUT_USEC=10000000\n"
)

// stopping contains the parameters of a node's shutdown.
type stopping struct {
	limit   time.Duration    // how long the node may take to stop, not counting hooks
	closing <-chan struct{}  // closed when only the executor is left to stop; nil without an executor
	signals <-chan os.Signal // a second signal ends the wait for hooks
	extend  func()           // tells systemd that stopping takes longer
	log     hclog.Logger
}

// stop closes the node, and then its HTTP server. The node has s.limit to thaw this host and to stop.
// Once s.closing is closed, that limit no longer applies, and stop waits for the hooks that run after
// the thaw. The hooks have a timeout of their own, because a hook that restarts a service may need
// longer than s.limit.
func (s stopping) stop(closeNode func(context.Context) error, closeWeb func() error) error {
	// End ctx a little before the limit, so that the node has time to return its own error.
	ctx, cancel := context.WithTimeout(context.Background(), s.limit-s.limit/25)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		err := closeNode(ctx)
		done <- errors.Join(err, closeWeb())
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(s.limit):
		return fmt.Errorf("it did not stop within %v", s.limit)
	case <-s.closing:
	}
	t := time.NewTicker(extendEvery)
	defer t.Stop()
	for said := false; ; {
		select {
		case err := <-done:
			return err
		case <-t.C:
			if !said {
				s.log.Info("everything is thawed; waiting for the hooks that run after a thaw")
			}
			said = true
			s.extend()
		case sig := <-s.signals:
			if sig != syscall.SIGHUP {
				return fmt.Errorf("%v while the hooks after a thaw were running: the next lockerd on this host runs them again", sig)
			}
		}
	}
}
