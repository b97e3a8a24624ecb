package client

import (
	"context"
	"crypto/rand"

	"github.com/lockerd/lockerd/internal/conn/lockers"
	"github.com/lockerd/lockerd/transport"
)

func init() {
	lockers.NoteAway = func(ctx context.Context, locker any, reason string) {
		l := locker.(*Locker)
		l.withMutex(ctx, func() { l.noteAway(ctx, reason) })
	}
	lockers.RelinquishWith = func(ctx context.Context, locker any, status uint8) error {
		return locker.(*Locker).relinquish(ctx, transport.Exit{Known: true, Status: status})
	}
	lockers.SetSecret = func(options any, secret [16]byte) { options.(*Options).secret = secret }
	lockers.SetWithin = func(options any, fence uint64) { options.(*Options).within = fence }
	lockers.ComeBack = func(ctx context.Context, locker any) {
		l := locker.(*Locker)
		l.withMutex(ctx, func() { l.comeBack(ctx) })
	}
}

// withMutex calls f, unless ctx ends first.
func (l *Locker) withMutex(ctx context.Context, f func()) {
	err := l.lockMutex(ctx)
	if err == nil {
		defer l.unlockMutex()
		f()
	}
}

// noteAway implements [lockers.NoteAway]. The note has a request id of its own, because the release of the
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

// comeBack implements [lockers.ComeBack].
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
