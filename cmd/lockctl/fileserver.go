package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// superviseConfig applies --timeout and signals to the reading of client.toml, whose file server may hang.
func (p *program) superviseConfig(ctx context.Context) (end func()) {
	if !netfs.MayBeMounted() {
		return func() {}
	}
	var tell sync.Once
	ctx, giveUp := context.WithCancelCause(ctx) // a command that reads the file again does not wait again
	stop := clientconfig.Supervise(func(work func(*netfs.Task) error) error {
		began := time.Now()
		return netfs.Run(ctx, work, func(at netfs.Progress) error {
			if time.Since(began) >= p.timeout {
				giveUp(fmt.Errorf("%w from the file server of %s; %s names another configuration", errNoAnswer, at.Path, clientconfig.Variable))
				return nil
			}
			tell.Do(func() { fmt.Fprintln(p.errs, "lockctl: waiting for the file server of", getopt.Printable(at.Path)) })
			return nil
		})
	})
	return func() {
		stop()
		giveUp(nil)
	}
}
