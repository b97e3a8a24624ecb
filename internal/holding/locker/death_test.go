package locker

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// The end of a hold repeats the cause of its notice, and these causes are no failures by themselves. So the cluster
// learns of a death only from a late release.
func TestDeathIsReportedAfterANoticeAndTheEndOfItsHold(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{CauseUnreserved, CausePreempted, CauseDrained, CauseUnknown} {
		for _, died := range []bool{true, false} {
			t.Run(fmt.Sprint(cause, " died=", died), func(t *testing.T) {
				f := fakeserver.Start(t, 2, nil)
				l := newLocker(t, Options{Locks: []string{"x"}, Job: Job{Name: "export"}}, f)
				err := l.Lock(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				f.Table.Notify("x", cause)
				f.Table.Lose("x", cause)
				<-l.Lost()
				testwait.Until(t, "the end of the notice", func() bool { return !l.held.ending.Load() })

				release, want := l.Unlock, []transport.Exit(nil)
				if died {
					release, want = l.UnlockDead, []transport.Exit{{Died: true}}
				}
				err = release(t.Context())
				var sent []transport.Exit
				testwait.Until(t, "the report of the death", func() bool { return len(f.Requests(transport.VerbUnlock)) >= len(want) })
				for _, q := range f.Requests(transport.VerbUnlock) {
					sent = append(sent, q.Exit)
				}
				if !errors.Is(err, ErrLost) || !slices.Equal(sent, want) {
					t.Errorf("got %v, and the releases %+v; want ErrLost and %+v", err, sent, want)
				}
			})
		}
	}
}
