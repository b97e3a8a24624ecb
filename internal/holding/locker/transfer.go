package locker

import (
	"context"
	"errors"
	"time"

	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// Grant contains the data that another Locker needs to take over a hold.
type Grant struct {
	Locks []string
	Fence uint64
	ID    [16]byte
	// Since is the time, on [Clock], from which Options.HoldLimit counts. Lease and Failover count
	// from it too, until the first renewal.
	Since time.Duration
	Slots []uint32 // see [Locker.Slots]
	Takes []uint32 // how many of Slots each lock has, or nil for equal parts; see [Grant.SlotsOf]
}

// Grant returns the data of the current hold, even if the hold was lost. Before Lock, and after
// Unlock or Close, it returns the zero value.
func (l *Locker) Grant() Grant {
	if h := l.current.Load(); h != nil {
		return h.Grant
	}
	return Grant{}
}

// Adopt makes a Locker for a hold that another Locker has taken, possibly in another process.
// Pass the other Locker's options as o. Only Hosts may differ, and at least one of them must
// reach the cluster. From now on, a loss is reported to the new Locker and not to the old one.
//
// A Grant does not say when its lease was last renewed. So if a quarter of the lease has passed
// since Grant.Since, Adopt first tries to renew the lease. The servers get half of the lease
// to answer, but at most 10 s.
func Adopt(o Options, g Grant) (*Locker, error) {
	if len(g.Locks) == 0 || g.Fence == 0 {
		return nil, errors.New("cannot adopt the hold: its grant has no lock or no fence")
	}
	l, err := New(o)
	if err != nil {
		return nil, err
	}
	h := &hold{Grant: g, l: l, proto: 2, at: l.servers.first()}
	patience := o.times().RenewsAtTakeover(o.now() - g.Since)
	if o.MoveRule == ToldBeforeMove && o.Failover > 0 {
		patience = o.Failover / 4 // the last renewal may be a quarter old, and the warning is due after three
	}
	if patience > 0 {
		if loss := h.attach(context.Background(), endpoint{}, patience); loss != nil {
			h.ending.Store(false)
			h.loss.Store(loss)
		}
	}
	l.held = h.start()
	l.current.Store(l.held)
	return l, nil
}

// Relinquish releases every hold that Options.User has on any of Options.Locks, even if another
// process took it. A suspended hold stays. So does that of another process with the host name and pid of
// this Locker, as in another container. Relinquish returns ErrLost if it has released nothing.
//
// A node that cannot prove the caller's user releases the hold of a proven user only if Options.Request is its id.
func (l *Locker) Relinquish(ctx context.Context) error { return l.relinquish(ctx, transport.Exit{}) }

// RelinquishWith is Relinquish that also reports the exit status of the work.
func (l *Locker) RelinquishWith(ctx context.Context, status uint8) error {
	return l.relinquish(ctx, transport.Exit{Known: true, Status: status})
}

func (l *Locker) relinquish(ctx context.Context, exit transport.Exit) error {
	holds, err := l.Holders(ctx)
	if err != nil {
		return err
	}
	if err := l.lockMutex(ctx); err != nil {
		return err
	}
	defer l.unlockMutex()
	found, seen := false, make(map[uint64]bool)
	for _, held := range holds {
		if held.Owner != l.opts.User || seen[held.Fence] || l.isNamesake(held) {
			continue
		}
		seen[held.Fence] = true // the release by its fence ends the hold with all its locks
		h := &hold{l: l, exit: exit, Grant: Grant{Locks: held.Locks, Fence: held.Fence}}
		err := l.release(ctx, h)
		if errors.Is(err, ErrRefused) && l.opts.Request != [16]byte{} {
			// The id comes second, because the owner's holds may have other ids.
			h.ID, h.unlockSent = l.opts.Request, false
			errByID := l.release(ctx, h)
			if !errors.Is(errByID, ErrRefused) {
				err = errByID
			}
		}
		switch {
		case !isOver(err):
			return err
		case !errors.Is(err, ErrLost):
			found = true
		}
	}
	if !found {
		return ErrLost
	}
	return nil
}

// isNamesake reports whether a hold has the host name and pid of this Locker's process, but is certainly of another.
func (l *Locker) isNamesake(h HoldInfo) bool {
	if h.Host != l.host || int(h.PID) != l.opts.PID {
		return false
	}
	born := birth.Parse(h.Birth)
	return born.Outside(l.boot) || l.start != 0 && pidprobe.Check(pidprobe.Process{PID: h.PID, Start: born.Start}) == pidprobe.Dead
}
