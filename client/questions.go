package client

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// HoldInfo is a hold in the cluster's table. It has the fields of [api.Hold].
type HoldInfo api.Hold

// MarshalJSON encodes the hold. JSON cannot carry names that are not UTF-8, so it encodes them by [transport.ToUTF8].
func (h HoldInfo) MarshalJSON() ([]byte, error) { return locker.HoldInfo(h).MarshalJSON() }

// UnmarshalJSON is the inverse of MarshalJSON.
func (h *HoldInfo) UnmarshalJSON(b []byte) error { return (*locker.HoldInfo)(h).UnmarshalJSON(b) }

// WaiterInfo is a queued request in the cluster's table. It has the fields of [api.Waiter].
type WaiterInfo api.Waiter

// MarshalJSON encodes names that are not UTF-8, like [HoldInfo.MarshalJSON].
func (w WaiterInfo) MarshalJSON() ([]byte, error) { return locker.WaiterInfo(w).MarshalJSON() }

// UnmarshalJSON is the inverse of MarshalJSON.
func (w *WaiterInfo) UnmarshalJSON(b []byte) error { return (*locker.WaiterInfo)(w).UnmarshalJSON(b) }

// Table lists all holds and all waiters of the cluster.
type Table struct {
	Holds   []HoldInfo   `json:"holds"`
	Waiters []WaiterInfo `json:"waiters"`
}

// Entry is a line of [Locker.LockList].
type Entry struct{ Lock, Owner string }

// Health is the result of [Locker.PingStatus].
type Health struct {
	OK     bool
	Status string        // a text for people and for Nagios, the same as in IPC::Locker
	Took   time.Duration // from the start until the answer
	Server string        // the server that answered
	Err    error         // why no server answered
}

// Holders returns the holds of a lock, the oldest first, without taking it. The list is empty if the
// lock is free. Of a hold's locks, it names only this one.
//
// The answer is linearizable: it was true at some moment during the call. A listed holder may have died or be
// cut off, because a hold lasts until the cluster knows its end. Like a request with [Try], Holders waits
// only 5 s for a server.
//
// The lock rules for the action list apply to the call.
func (c *Client) Holders(ctx context.Context, name string) ([]HoldInfo, error) {
	o, err := c.terms(name, []Option{Try()})
	if err != nil {
		return nil, err
	}
	if !c.admit() {
		return nil, ErrClosed
	}
	defer c.active.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.open, func() { cancel(ErrClosed) })()
	list, err := c.group.Member(o.Options).Holders(ctx)
	return convert(list, publicHold), err
}

// Owner returns the owner of the lock, or "" if the lock is free. With several locks, it
// returns the owner of the first busy one. The owner may have changed before you read the
// answer. To learn whether a lock is free, try to take it.
func (l *Locker) Owner(ctx context.Context) (string, error) { return l.l.Owner(ctx) }

// Holders returns the holds of Options.Locks, with one entry for each hold and lock. An entry has the mode and
// the slots of that lock alone. Unlike that of [Locker.Table], the cost does not grow with the other locks of the cluster.
func (l *Locker) Holders(ctx context.Context) (holds []HoldInfo, err error) {
	list, err := l.l.Holders(ctx)
	return convert(list, publicHold), err
}

// LockList lists the locks that are held, in no order.
func (l *Locker) LockList(ctx context.Context) ([]Entry, error) {
	list, err := l.l.LockList(ctx)
	return convert(list, func(e locker.Entry) Entry { return Entry(e) }), err
}

// Table returns the whole lock table: all holds with their times, and all waiters.
func (l *Locker) Table(ctx context.Context) (Table, error) {
	t, err := l.l.Table(ctx)
	return Table{convert(t.Holds, publicHold), convert(t.Waiters, func(w locker.WaiterInfo) WaiterInfo { return WaiterInfo(w) })}, err
}

// Why describes the holders, the queue and the last runs of a lock. It may be called while Lock
// waits. In the result, names that are not UTF-8 are encoded by [transport.ToUTF8].
func (l *Locker) Why(ctx context.Context, lock string) (why api.Why, err error) {
	return l.l.Why(ctx, lock)
}

// Ping reports whether a server answers.
func (l *Locker) Ping(ctx context.Context) bool { return l.l.Ping(ctx) }

// PingStatus tries each server once, until one answers. An answer does not mean that there is
// a quorum.
func (l *Locker) PingStatus(ctx context.Context) Health { return Health(l.l.PingStatus(ctx)) }

func publicHold(h locker.HoldInfo) HoldInfo { return HoldInfo(h) }

// convert applies f to each element. It keeps the difference between nil and an empty list, which JSON shows.
func convert[From, To any](list []From, f func(From) To) []To {
	if list == nil {
		return nil
	}
	converted := make([]To, len(list))
	for i, element := range list {
		converted[i] = f(element)
	}
	return converted
}
