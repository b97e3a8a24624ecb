package locker

import (
	"context"
	"crypto/rand"

	"github.com/lockerd/lockerd/transport"
)

// NoteAway lets the call count as a lost waiter. Use it before the call gives a grant back: the cluster
// cannot see the death of a call that has no request.
func (l *Locker) NoteAway(ctx context.Context, reason string) {
	l.withMutex(ctx, func() { l.noteAway(ctx, reason) })
}

// ComeBack takes back NoteAway, and a [Failure] without a status. After the end of ctx, it goes on in the background.
func (l *Locker) ComeBack(ctx context.Context) { l.withMutex(ctx, func() { l.comeBack(ctx) }) }

// withMutex calls f, unless ctx ends first.
func (l *Locker) withMutex(ctx context.Context, f func()) {
	err := l.lockMutex(ctx)
	if err == nil {
		defer l.unlockMutex()
		f()
	}
}

// noteAway is NoteAway under the mutex. The note has a request id of its own, because the release of the
// real request would take it back.
func (l *Locker) noteAway(ctx context.Context, reason string) {
	var id [16]byte
	rand.Read(id[:])
	q := l.failRequest(id, 0, reason)
	q.Away, q.Turn = true, 1 // with a turn, the cluster ignores a copy that comes after comeBack
	mayHaveArrived := false
	_ = l.tryEachOnce(ctx, dial, func(c *conn) error { // the call's own report follows anyway
		defer c.close()
		err := c.requireNode(ctx)
		if err != nil {
			return err
		}
		mayHaveArrived = true
		return c.confirm(ctx, q)
	})
	if mayHaveArrived {
		l.away = append(l.away, id)
	}
}

// comeBack is ComeBack under the mutex.
func (l *Locker) comeBack(ctx context.Context) {
	for _, id := range l.away {
		q := l.newRequest(transport.VerbUnlock)
		q.ID, q.Exit.NotRun = id, true
		err := l.tryEachOnce(ctx, connect, func(c *conn) error { return c.confirmByID(ctx, q) })
		if err != nil {
			l.settle(q)
		}
	}
	l.away = nil
}
