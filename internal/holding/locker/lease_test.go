package locker

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// An answer can be slow, for example during an election. The lease counts from the request, so
// the client must renew it soon after such an answer.
func TestLeaseOutlastsASlowAnswer(t *testing.T) {
	const lease = 8 * time.Second
	for name, slow := range map[string]transport.Verb{"the grant": transport.VerbLock, "after a reconnect": transport.VerbRenew} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := fakeserver.StartVirtual(t, "a", nil)
				var delayed atomic.Bool
				f.SetIntercept(func(q transport.Request, _ io.Writer) bool {
					if q.Verb == slow && !delayed.Swap(true) {
						// The client gives up at 3/4 of the lease. After this delay, a renewal that
						// follows the usual pause would be too late.
						time.Sleep(lease/2 + lease/80)
					}
					return false
				})
				l := newLocker(t, Options{Locks: []string{"x"}, Lease: lease, Simulated: fakeserver.VirtualHost(f)}, f)
				asked := l.opts.now()
				if err := l.Lock(t.Context()); err != nil {
					t.Fatal(err)
				}
				if late := l.Grant().Since - asked; late > lease/2 {
					t.Errorf("the hold limit counts from %v after the request, want from the request", late)
				}
				if slow == transport.VerbRenew {
					f.Cut()
				}
				testwait.Until(t, "three renewals, or the loss", func() bool { return len(f.Requests(transport.VerbRenew)) >= 3 || !l.Locked() })
				if !l.Locked() {
					t.Errorf("got the loss %v, want none", <-l.Lost())
				}
			})
		})
	}
}

func TestAdoptRenewsAnOldLease(t *testing.T) {
	f := fakeserver.Start(t, 2, nil)
	f.Table.Hold("x", "u")
	for fence, want := range map[uint64]bool{1: true, 2: false} {
		before := len(f.Requests(transport.VerbRenew))
		l, err := Adopt(Options{Hosts: []string{f.Addr()}, User: "u", Locks: []string{"x"}, Lease: time.Minute, HoldLimit: NoLimit, KeepOnClose: true},
			Grant{Locks: []string{"x"}, Fence: fence, Since: bootTime() - time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		if len(f.Requests(transport.VerbRenew)) == before {
			t.Error("Adopt has returned without a renewal")
		}
		if !want {
			if loss := <-l.Lost(); loss.Cause != CauseUnknown {
				t.Errorf("got the loss %v, want the server's answer: %s", loss, CauseUnknown)
			}
		} else if l.held.stopMonitor(); !l.Locked() {
			t.Errorf("got the loss %v, want none", <-l.Lost())
		}
		_ = l.Close()
	}
}

// The cluster does not count an outage, so it would take such a release for an ordinary one.
func TestNamedHolderReportsAFailureAtItsOwnLimit(t *testing.T) {
	t.Parallel()
	for _, exit := range []transport.Exit{{}, {Known: true}, {Died: true}} {
		for _, notice := range []time.Duration{0, time.Minute} {
			t.Run(fmt.Sprint(exit, notice), func(t *testing.T) {
				t.Parallel()
				f := fakeserver.Start(t, 2, nil)
				l := newLocker(t, Options{Locks: []string{"x"}, HoldLimit: 200 * time.Millisecond, Notice: notice, Job: Job{Name: "export"}}, f)
				err := l.Lock(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				<-l.Lost()
				err = l.unlockWith(t.Context(), exit)
				testwait.Until(t, "the release", func() bool { return len(f.Requests(transport.VerbUnlock)) > 0 })
				sent := f.Requests(transport.VerbUnlock)[0].Exit
				if !errors.Is(err, ErrLost) || sent != (transport.Exit{Known: true, Status: statusLost}) {
					t.Errorf("got %v, and the release has %+v; want ErrLost, and the status of a lost lock", err, sent)
				}
			})
		}
	}
}
