package locker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

// maxEntries limits the number of lines that the client accepts in one list from a server.
const maxEntries = 4 << 20

// Entry is a line of LockList.
type Entry struct{ Lock, Owner string }

// HoldInfo is a hold in the cluster's table. It has the fields of [api.Hold].
type HoldInfo api.Hold

// Suspension describes a hold whose job was saved to disk. The cluster keeps the lock for the job.
type Suspension = api.Suspension

// WaiterInfo is a queued request in the cluster's table. It has the fields of [api.Waiter].
type WaiterInfo api.Waiter

// UnmarshalJSON decodes the hold, and restores names that are not UTF-8. JSON cannot carry such
// names, so the server sends them encoded by [transport.ToUTF8].
func (h *HoldInfo) UnmarshalJSON(b []byte) error {
	err := json.Unmarshal(b, (*api.Hold)(h))
	h.Lock, h.Locks, h.Owner = transport.FromUTF8(h.Lock), transport.ListFromUTF8(h.Locks), transport.FromUTF8(h.Owner)
	return err
}

// MarshalJSON is the inverse of UnmarshalJSON.
func (h HoldInfo) MarshalJSON() ([]byte, error) {
	h.Lock, h.Locks, h.Owner = transport.ToUTF8(h.Lock), transport.ListToUTF8(h.Locks), transport.ToUTF8(h.Owner)
	return json.Marshal(api.Hold(h))
}

// UnmarshalJSON restores names that are not UTF-8, like [HoldInfo.UnmarshalJSON].
func (w *WaiterInfo) UnmarshalJSON(b []byte) error {
	err := json.Unmarshal(b, (*api.Waiter)(w))
	w.Locks, w.Owner = transport.ListFromUTF8(w.Locks), transport.FromUTF8(w.Owner)
	return err
}

// MarshalJSON encodes names that are not UTF-8, like [HoldInfo.MarshalJSON].
func (w WaiterInfo) MarshalJSON() ([]byte, error) {
	w.Locks, w.Owner = transport.ListToUTF8(w.Locks), transport.ToUTF8(w.Owner)
	return json.Marshal(api.Waiter(w))
}

// Table lists all holds and all waiters of the cluster.
type Table struct {
	Holds   []HoldInfo   `json:"holds"`
	Waiters []WaiterInfo `json:"waiters"`
}

// Health is the result of PingStatus.
type Health struct {
	OK     bool
	Status string        // a text for people and for Nagios, the same as in IPC::Locker
	Took   time.Duration // from the start until the answer
	Server string        // the server that answered
	Err    error         // why no server answered
}

// Ping reports whether a server answers.
func (l *Locker) Ping(ctx context.Context) bool { return l.PingStatus(ctx).OK }

// PingStatus tries each server once, until one answers. An answer does not mean that there is
// a quorum.
func (l *Locker) PingStatus(ctx context.Context) Health {
	start := time.Now()
	h := Health{}
	h.Err = l.tryEachOnce(ctx, dial, func(c *conn) error {
		defer c.close()
		if c.proto != 0 { // the server has answered the handshake
			h.Server = c.at.Name
			return nil
		}
		// A server of IPC::Locker does not answer PING. It reads up to EOF and closes the
		// connection, which counts as success, as in IPC::Locker's own ping. A server with
		// proto 2 answers PING.
		if err := c.send([]byte("proto 2\nPING\n\nEOF\n\n")); err != nil {
			return err
		}
		deadline := time.Now().Add(AnswerTime)
		for {
			r, err := c.next(ctx, deadline)
			switch {
			case errors.Is(err, errClosedWithoutReply): // a server of IPC::Locker
			case err != nil:
				return err
			case r.Kind != transport.ReplyPong:
				continue
			}
			h.Server = c.at.Name
			return nil
		}
	})
	h.Took = time.Since(start)
	h.OK = h.Err == nil
	if h.OK {
		h.Status = fmt.Sprintf("%1.3f second response on %s", h.Took.Seconds(), h.Server)
	} else {
		h.Status = "No response from lockerd on " + l.servers.String()
	}
	return h
}

// Owner returns the owner of the lock, or "" if the lock is free. With several locks, it
// returns the owner of the first busy one. The owner may have changed before you read the
// answer. To learn whether a lock is free, try to take it.
func (l *Locker) Owner(ctx context.Context) (string, error) {
	st, err := l.askStatus(ctx, l.newRequest(transport.VerbStatus))
	return st.Owner, err
}

// HeldFences returns the fences of the holds that Options.User already has on the locks in
// Options.Locks. It asks the servers, so the result includes holds taken by another Locker or
// process under the same user name.
func (l *Locker) HeldFences(ctx context.Context) ([]uint64, error) {
	var fences []uint64
	for _, name := range l.opts.Locks {
		q := l.newRequest(transport.VerbStatus)
		q.Locks = []string{name}
		st, err := l.askStatus(ctx, q)
		if err != nil {
			return nil, err
		}
		if st.Locked && st.Fence != 0 {
			fences = append(fences, st.Fence)
		}
	}
	return fences, nil
}

// Why describes the holders, the queue and the last runs of a lock. It may be called while Lock
// waits. In the result, names that are not UTF-8 are encoded by [transport.ToUTF8].
func (l *Locker) Why(ctx context.Context, lock string) (why api.Why, err error) {
	if err := CheckWord("lock name", lock); err != nil {
		return why, err
	}
	q := l.newRequest(transport.VerbWhy)
	q.Locks = []string{lock}
	if l.opts.Follows != 0 {
		q.Fence, q.ID = l.opts.Follows, l.opts.Request
	}
	err = l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		if err := c.requireNode(ctx); err != nil {
			return err
		}
		if err := c.request(&q); err != nil {
			return err
		}
		why, err = c.readWhy(ctx)
		return err
	})
	return why, err
}

// readWhy reads the answer to WHY. Holds that come in lines of their own are added to the result's Holders.
func (c *conn) readWhy(ctx context.Context) (why api.Why, err error) {
	var holders []api.Holder
	for range maxEntries {
		r, err := c.next(ctx, time.Now().Add(AnswerTime))
		switch {
		case err != nil:
			return why, err
		case r.Kind == transport.ReplyStatus && r.Status.Fault != nil:
			return why, fromFault(r.Status.Fault)
		case r.Kind == transport.ReplyHold:
			holders = append(holders, api.Holder{})
			err = json.Unmarshal([]byte(r.Text), &holders[len(holders)-1])
		case r.Kind == transport.ReplyWhy:
			err = json.Unmarshal([]byte(r.Text), &why)
			if err == nil {
				why.Holders = append(why.Holders, holders...)
				return why, nil
			}
		}
		if err != nil {
			return why, fmt.Errorf("lock server %v: %w: %w", c.at, transport.ErrReply, err)
		}
	}
	return why, fmt.Errorf("lock server %v: %w: more than %d lines", c.at, transport.ErrReply, maxEntries)
}

// BreakLock ends all holds of the locks, and returns their owners. If the answer is lost,
// BreakLock does not ask again, because a second request could break the lock of the next
// owner. The error then says that the locks may have been broken.
//
// If a holder has Options.Notice, BreakLock waits until its hold has ended.
func (l *Locker) BreakLock(ctx context.Context) ([]string, error) {
	var broken []string
	var ending []uint64
	onOther := func(r transport.Reply) {
		if r.Kind == transport.ReplyEnding && len(ending) < maxEntries {
			ending = append(ending, r.Fence)
		}
		if r.Kind == transport.ReplyBroke && len(broken) < maxEntries {
			broken = append(broken, r.Owner)
			l.opts.Hooks.Broke(r.Owner)
		}
	}
	q := l.newRequest(transport.VerbBreak)
	q.Login = l.opts.login()
	err := l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		// Do a handshake first. If the server is down, we find out before we send BREAK_LOCK, while
		// it is still safe to try the next server.
		if err := c.handshake(ctx); err != nil {
			return err
		}
		st, err := c.exchange(ctx, &q, onOther)
		if err == nil {
			if st.Fault == nil {
				return nil
			}
			// A server may pass the request to the leader, then lose the leader, and answer
			// no_leader or stopping. So after these answers, the locks may have been broken.
			// The answer too_many is an exception: the server has not processed the request,
			// so another try is safe.
			err = fromFault(st.Fault)
			if !errors.Is(err, errAgain) || st.Fault.Word == transport.WordTooMany {
				return err
			}
		}
		var retry *againError
		if errors.As(err, &retry) {
			err = retry.err // without errAgain, tryServers returns the error at once
		}
		return fmt.Errorf("the locks may have been broken already: %w; see who holds them now (lockctl locks) before you try again", err)
	})
	for i := 0; i < len(ending) && err == nil; i++ {
		err = l.awaitBroken(ctx, ending[i])
	}
	return broken, err
}

// awaitBroken waits until a broken hold has ended. A break that names a fence is safe to repeat, and
// the server delays its answer while the hold is ending.
func (l *Locker) awaitBroken(ctx context.Context, fence uint64) error {
	q := l.newRequest(transport.VerbBreak)
	q.Login = l.opts.login()
	q.Fence = fence
	for {
		switch _, err := l.askStatus(ctx, q); {
		case errors.Is(err, ErrLost):
			return nil
		case err != nil:
			return fmt.Errorf("the locks are broken, but their jobs may still be ending: %w", err)
		}
	}
}

// askStatus makes a request that the server answers at once, with a status block.
func (l *Locker) askStatus(ctx context.Context, q transport.Request) (st transport.Status, err error) {
	err = l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		var err error
		if st, err = c.exchange(ctx, &q, nil); err == nil && st.Fault != nil {
			err = fromFault(st.Fault)
		}
		return err
	})
	return st, err
}

// LockList lists the locks that are held, in no order.
func (l *Locker) LockList(ctx context.Context) ([]Entry, error) {
	var list []Entry
	q := l.newRequest(transport.VerbList)
	err := l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		list = nil
		return c.askLines(ctx, &q, 2, func(r transport.Reply) error {
			if r.Kind == transport.ReplyLock {
				list = append(list, Entry{Lock: r.Lock, Owner: r.Owner})
			}
			return nil
		})
	})
	return list, err
}

// Table returns the whole lock table: all holds with their times, and all waiters.
func (l *Locker) Table(ctx context.Context) (Table, error) { return l.table(ctx, "") }

// HostTable returns the holds and waiters of this host. In a large farm, that is much cheaper than
// [Locker.Table].
func (l *Locker) HostTable(ctx context.Context) (Table, error) { return l.table(ctx, l.host) }

func (l *Locker) table(ctx context.Context, host string) (Table, error) {
	var t Table
	q := l.newRequest(transport.VerbHolds)
	q.OnHost, q.ID = host, l.opts.Request
	err := l.tryServers(ctx, l.retries(), dial, func(c *conn) error {
		defer c.close()
		t = Table{Holds: []HoldInfo{}, Waiters: []WaiterInfo{}}
		if err := c.requireProto2(ctx, "has no table of holds"); err != nil {
			return err
		}
		return c.askLines(ctx, &q, 1, t.add)
	})
	return t, err
}

// add decodes a line of the answer to HOLDS.
func (t *Table) add(r transport.Reply) error {
	switch r.Kind {
	case transport.ReplyHold:
		t.Holds = append(t.Holds, HoldInfo{})
		return json.Unmarshal([]byte(r.Text), &t.Holds[len(t.Holds)-1])
	case transport.ReplyWaiter:
		t.Waiters = append(t.Waiters, WaiterInfo{})
		return json.Unmarshal([]byte(r.Text), &t.Waiters[len(t.Waiters)-1])
	}
	return nil
}

// askLines makes a request whose answer is a list of lines, and calls decode for each of them. The
// answer ends after the given number of blank lines.
func (c *conn) askLines(ctx context.Context, q *transport.Request, blanks int, decode func(transport.Reply) error) error {
	if err := c.request(q); err != nil {
		return err
	}
	deadline := time.Now().Add(AnswerTime)
	for n, left := 0, blanks; left > 0; n++ {
		r, err := c.next(ctx, deadline)
		switch {
		case err != nil:
			return err
		case n == maxEntries:
			return fmt.Errorf("lock server %v: %w: more than %d lines", c.at, transport.ErrReply, maxEntries)
		}
		deadline = time.Now().Add(AnswerTime)
		switch r.Kind {
		case transport.ReplyBlank:
			left--
		case transport.ReplyStatus:
			if r.Status.Fault != nil {
				return fromFault(r.Status.Fault)
			}
		default:
			if err := decode(r); err != nil {
				return fmt.Errorf("lock server %v: %w: %w", c.at, transport.ErrReply, err)
			}
		}
	}
	return nil
}
