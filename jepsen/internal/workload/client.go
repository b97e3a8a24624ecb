package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

const (
	// opTime is how long a client tries one operation. It allows for a fault (scheduled to last at
	// most 5 s), an election (2 s), and the time until a client notices a partition (at most 9 s).
	opTime = 20 * time.Second

	retryDelay     = 50 * time.Millisecond
	connectTimeout = time.Second
)

// Client is one client of the cluster. It does one operation at a time.
type Client struct {
	env     *Env
	number  int
	process int
	user    string
	rng     *rand.Rand
	firing  int // only in the workload "once"; see history.Op.Firing

	file *tokenFile // only in the workload "tokens"
}

// newIdentity gives the client a new process number and user.
func (c *Client) newIdentity() {
	c.process = c.env.process()
	c.user = fmt.Sprintf("u%d", c.process)
}

// abandon marks the current user as abandoned, so that the janitor breaks its holds. The client
// continues with a new identity.
func (c *Client) abandon() {
	c.env.Abandon(c.user)
	c.newIdentity()
}

// Hold is a lock, or several, that a client got with one acquire.
type Hold struct {
	Fence     uint64
	locker    *client.Locker
	locks     []string
	limit     time.Duration // 0 = no limit
	proto     int           // protocol version, if locker is nil
	lossWatch sync.WaitGroup
}

// options returns the options that all requests share. Each client gets the list of nodes in a
// rotated order, which spreads the clients over the nodes.
func (c *Client) options(locks []string) client.Options {
	hosts := make([]string, 0, len(c.env.Hosts))
	for i := range c.env.Hosts {
		hosts = append(hosts, c.env.Hosts[(c.number+i)%len(c.env.Hosts)])
	}
	return client.Options{
		Hosts: hosts, Locks: locks, User: c.user, HoldLimit: client.NoLimit, KeyFile: c.env.KeyFile,
		KeepOnClose:  true, // this turns autounlock off, so the hold outlasts its client
		ConnectTries: 1 << 20, ConnectDelay: retryDelay, ConnectTimeout: connectTimeout,
	}
}

// acquire takes locks. It returns nil and no error if it did not get them.
func (c *Client) acquire(o client.Options) (*Hold, error) {
	call := history.Op{
		Process: c.process, F: history.Acquire, Locks: o.Locks, Owner: o.User,
		Try: o.Try, All: o.All, Slots: int(o.Slots), Node: o.Hosts[0],
		Window: o.Once, Retry: o.Retry, Firing: c.firing, Take: int(o.Take), Priority: int(o.Priority), Parts: parts(o, client.Grant{}),
	}
	switch {
	case o.Shared:
		call.Mode = "shared"
	case o.Slots > 0 || o.Amounts != nil:
		call.Mode = "slots"
	}
	if o.HoldLimit > 0 {
		call.Limit = o.HoldLimit
	}
	if c.env.Raw {
		return c.wireLock(o, call, 2)
	}
	process := c.process
	o.Hooks.Waiting = func(string) {
		c.env.Rec.Add(history.Op{Process: process, Type: history.Info, F: history.Queued, Locks: o.Locks, Owner: o.User})
	}
	l, err := client.New(o)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), opTime)
	defer cancel()
	call.Type = history.Invoke
	c.env.Rec.Add(call)
	err = l.Lock(ctx)
	done := call
	switch {
	case err == nil:
		done.Type, done.Locks, done.Fence = history.OK, l.LockNames(), l.Fence()
		done.Parts = parts(o, l.Grant())
		for _, n := range l.Slots() {
			done.Numbers = append(done.Numbers, int(n))
		}
		c.env.Rec.Add(done)
	case errors.Is(err, client.ErrBusy):
		done.Type, done.Error = history.Fail, history.Busy
		c.env.Rec.Add(done)
		return nil, nil
	case errors.Is(err, client.ErrSkipped), errors.As(err, new(*client.RunFailedError)):
		done.Type, done.Error = history.Fail, history.Skipped
		c.env.Rec.Add(done)
		return nil, nil
	case errors.Is(err, client.ErrRefused) && o.TLS == nil:
		done.Type, done.Error = history.Fail, err.Error()
		c.env.Rec.Add(done)
		return nil, nil
	case errors.Is(err, client.ErrTimeout), errors.Is(err, client.ErrRefused): // a token file may be refused after its grant
		// The client library must withdraw the request by itself. So do not abandon this user: the
		// janitor would break a hold that the library has left behind.
		done.Type, done.Error = history.Info, "gave up"
		c.env.Rec.Add(done)
		c.newIdentity()
		return nil, nil
	default:
		done.Type, done.Error = history.Info, err.Error()
		c.env.Rec.Add(done)
		c.abandon()
		return nil, nil
	}
	h := &Hold{Fence: done.Fence, locker: l, locks: done.Locks, limit: call.Limit}
	lost := l.Lost()
	h.lossWatch.Go(func() {
		if loss, ok := <-lost; ok {
			c.env.Rec.Add(history.Op{
				Process: process, Type: history.Info, F: history.Lost,
				Locks: done.Locks, Owner: o.User, Fence: done.Fence, Value: loss.String(),
			})
		}
	})
	return h, nil
}

// release releases a hold.
func (c *Client) release(h *Hold) {
	if h.locker == nil {
		c.wireUnlock(h)
		return
	}
	c.end(h, 0, h.locker.Unlock)
}

// end calls unlock to release a hold that was taken with the Go client library. If the hold is the
// run of a job, status is the job's exit status. end only records status in the history; unlock has
// to send it to the servers.
func (c *Client) end(h *Hold, status uint8, unlock func(context.Context) error) {
	op := history.Op{
		Process: c.process, Type: history.Invoke, F: history.Release,
		Locks: h.locks, Owner: c.user, Fence: h.Fence, Limit: h.limit, Status: status,
	}
	ctx, cancel := context.WithTimeout(context.Background(), opTime)
	defer cancel()
	c.env.Rec.Add(op)
	err := unlock(ctx)
	switch {
	case err == nil:
		op.Type = history.OK
	case errors.Is(err, client.ErrLost):
		op.Type, op.Error = history.Fail, "lost"
	default:
		op.Type, op.Error = history.Info, err.Error()
	}
	c.env.Rec.Add(op)
	h.lossWatch.Wait()
	if op.Type == history.Info {
		c.abandon()
		return // skip Close, which would try to release the hold again
	}
	_ = h.locker.Close() // nothing is held any more
	if op.Type == history.Fail {
		// Continue as a new user, because the hold may still exist and would block this user's next
		// request. The client counts a hold as lost as soon as the hold limit has passed. But the
		// servers' clock stops during an election, so they may reach the limit later.
		c.newIdentity()
	}
}

// read asks for the owner of a lock.
func (c *Client) read(lock string) error {
	if c.env.Raw {
		_, _ = c.wireRead(lock, 2) // the history has the result
		return nil
	}
	o := c.options([]string{lock})
	l, err := client.New(o)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), opTime)
	defer cancel()
	op := history.Op{Process: c.process, Type: history.Invoke, F: history.Read, Locks: o.Locks, Node: o.Hosts[0]}
	c.env.Rec.Add(op)
	op.Owner, err = l.Owner(ctx)
	op.Type = history.OK
	if err != nil {
		op.Type, op.Error = history.Info, err.Error()
	}
	c.env.Rec.Add(op)
	if err != nil {
		c.newIdentity() // a read takes no lock, so there is nothing to abandon
	}
	return nil
}
