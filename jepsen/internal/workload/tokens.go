package workload

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
)

// lapseTime is longer than a node may rely on what it knows of a token file.
const lapseTime = 2200 * time.Millisecond

// Tokens makes and revokes token files, through the node with the given index.
type Tokens struct {
	New    func(ctx context.Context, node int, name string) (id string, _ *tls.Config, _ error)
	Revoke func(ctx context.Context, node int, id string) error
}

// tokenFile is the file of one client.
type tokenFile struct {
	id     string
	config *tls.Config
}

// useTokenFile is plainHold with a token file, for every second client. Sometimes the file is revoked meanwhile.
func useTokenFile(ctx context.Context, c *Client, a gen.Action) error {
	if c.number%2 == 0 || c.env.Tokens == nil {
		return plainHold(ctx, c, a)
	}
	if c.file == nil {
		// All files have one name, so that a revoked file meets the holds of its namesakes.
		id, config, err := c.env.Tokens.New(ctx, c.rng.IntN(len(c.env.Hosts)), "ann")
		if err != nil {
			return nil // the next action asks another node
		}
		c.file = &tokenFile{id, config}
	}
	o := c.options(c.env.lockNames(a.Locks))
	o.Try, o.KeyFile, o.TLS = a.Try, "", c.file.config
	if a.Roll >= 0.1 {
		return c.holdWithFile(o, func() { _ = ctxtime.Sleep(ctx, a.Hold) })
	}
	return c.holdWhileRevoked(ctx, o)
}

// holdWhileRevoked revokes the client's file while it asks for a lock, and keeps a hold until all nodes must know that.
// Afterwards, the file must get no lock.
func (c *Client) holdWhileRevoked(ctx context.Context, o client.Options) error {
	id, node := c.file.id, c.rng.IntN(len(c.env.Hosts))
	c.file = nil
	var revoking sync.WaitGroup
	var unrevoked error
	revoking.Go(func() {
		unrevoked = errors.Join(c.env.Tokens.Revoke(ctx, node, id), ctxtime.Sleep(ctx, lapseTime))
	})
	err := c.holdWithFile(o, revoking.Wait)
	revoking.Wait()
	if err != nil || unrevoked != nil {
		return err
	}
	o.User = c.user
	granted := false
	err = c.holdWithFile(o, func() { granted = true })
	if granted {
		return fmt.Errorf("the token file %s has got %v more than %v after its revocation", id, o.Locks, lapseTime)
	}
	return err
}

// holdWithFile calls work if it gets the locks. A refused release is an error, because the janitor would hide it.
func (c *Client) holdWithFile(o client.Options, work func()) error {
	h, err := c.acquire(o)
	if h == nil {
		return err
	}
	work()
	c.end(h, 0, func(ctx context.Context) error {
		err = h.locker.Unlock(ctx)
		return err
	})
	if errors.Is(err, client.ErrRefused) {
		return fmt.Errorf("a token file cannot release its hold %d: %w", h.Fence, err)
	}
	return nil
}
