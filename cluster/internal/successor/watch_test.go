package successor

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
)

func TestOnlyALostClusterGivesWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := datadir.NewID()
		second := datadir.SuccessorID(first, time.Now())
		third := datadir.SuccessorID(second, time.Now().Add(-time.Hour)) // on a host with a wrong clock
		yields := func(w *Watch, own string, leaderless time.Duration, want string, others ...string) {
			t.Helper()
			if got := w.Yield(own, others, leaderless); got != want {
				t.Errorf("%s beside %q, %v without a leader: gives way to %q, want %q", own, others, leaderless, got, want)
			}
		}
		yields(&Watch{}, first, time.Second, "", second) // the node has just started
		yields(&Watch{}, first, lostAfter, third, second, third, second)
		yields(&Watch{}, second, time.Hour, "", first, datadir.SuccessorID(datadir.NewID(), time.Now()), "", "short")
		yields(&Watch{}, "", time.Hour, "", second)

		// Here an agent sees the successor before it notices that its own leader is lost.
		var late Watch
		yields(&late, first, 0, "", second)
		yields(&late, first, time.Second, "", second) // a short time without a leader may be only an election
		yields(&late, first, lostAfter, second, second)

		// Here a user has restored a backup only to test it. The restored server has joined the
		// gossip of the real cluster, which still works.
		var working Watch
		yields(&working, first, 0, "", second)
		time.Sleep(worksAfter)
		yields(&working, first, 0, "", second)
		yields(&working, first, time.Hour, "", second)
		yields(&working, first, time.Hour, third, second, third)
	})
}
