// Command maintain is an example of package client/admin. It pauses the locks with a prefix, waits for
// their jobs, runs a command, and resumes:
//
//	IPCLOCKER_KEY_FILE=server.key go run ./docs/examples/maintain db/ ./upgrade-database
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) < 3 {
		log.Fatal("usage: maintain PREFIX COMMAND...")
	}
	if err := maintain(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func maintain(prefix string, command []string) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	options, err := admin.FromEnvironment()
	if err != nil {
		return err
	}
	c, err := admin.New(options)
	if err != nil {
		return err
	}
	pause := api.PauseRequest{Scope: api.ScopePrefix, Name: prefix, Reason: "maintenance"}
	existing, err := c.Pauses(ctx)
	if err != nil {
		return err
	}
	for _, p := range existing.Pauses {
		if p.Scope == pause.Scope && p.Name == prefix { // our Resume would end that pause too
			return fmt.Errorf("%q is already paused by %q: try again after lockctl resume", prefix, p.By)
		}
	}
	if _, err := c.Pause(ctx, pause); err != nil {
		return err
	}
	defer func() {
		_, failed := c.Resume(context.WithoutCancel(ctx), pause)
		err = errors.Join(err, failed)
	}()
	waiting, stop := context.WithCancel(ctx)
	go reclaim(waiting, c, pause)
	err = awaitJobs(ctx, c, prefix)
	stop()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

func awaitJobs(ctx context.Context, c *admin.Client, prefix string) error {
	events, err := c.Watch(ctx, "") // before the list is read, so that no release is missed
	if err != nil {
		return err
	}
	defer events.Close()
	locks, err := c.Locks(ctx, admin.LockQuery{Prefix: prefix})
	if err != nil {
		return err
	}
	running := make(map[uint64]bool)
	for _, h := range locks.Holds {
		fmt.Printf("waiting for %q\n", h.Lock)
		running[h.Fence] = true
	}
	for len(running) > 0 {
		e, err := events.Next()
		if err != nil {
			return err
		}
		if e.Kind == "released" {
			delete(running, e.Fence)
		}
	}
	return nil
}

// reclaim ends the holds whose failover time is over, until ctx ends. Their hosts may never release them.
func reclaim(ctx context.Context, c *admin.Client, pause api.PauseRequest) {
	for {
		select {
		case <-time.After(5 * time.Second):
			_, _ = c.Reclaim(ctx, pause) // the next round tries again
		case <-ctx.Done():
			return
		}
	}
}
