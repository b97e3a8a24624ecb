package waitnews

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestLongWaitReportsOnlyNewsAndAtMostOnceAMinute(t *testing.T) {
	state := func(place int, fences ...uint64) []api.Why {
		why := api.Why{Lock: "gpu", Holds: len(fences), Queue: 5, Waiters: []api.Waiter{{Owner: "me", Place: place}}}
		for _, f := range fences {
			why.Holders = append(why.Holders, api.Holder{Hold: api.Hold{Owner: fmt.Sprint("job", f), Fence: f}})
		}
		return []api.Why{why}
	}
	barred := state(2)
	barred[0].Stopped, barred[0].Barred = 1, []api.Barred{{Owner: "me", Needs: 4}}
	synctest.Test(t, func(t *testing.T) {
		byMinute := [][]api.Why{state(3, 1, 2), state(3, 1, 2), state(3, 1, 3), nil, state(3, 1, 3), state(2, 1, 3), barred, state(0, 9)}
		ctx, cancel := context.WithTimeout(t.Context(), 7*time.Minute+time.Second)
		defer cancel()
		began := time.Now()
		var got []string
		followWait(ctx, "me", byMinute[0], func() []api.Why { return byMinute[time.Since(began)/time.Minute] },
			func(line string) { got = append(got, fmt.Sprint(time.Since(began), " ", line)) })
		want := []string{
			"2m0s gpu is held by job3 (for 0s) and 1 more; your place is 3 of 5",
			"5m0s gpu is held by job1 (for 0s) and 1 more; your place is 2 of 5",
			"6m0s gpu is held back: your request needs 4 slots, which is more than are left; 1 slot is stopped (see lockctl pauses); your place is 2 of 5",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	})
}

func TestBusyPoolDoesNotHideTheNewHolderOfAnotherLock(t *testing.T) {
	held := func(lock string, fence uint64) api.Why {
		holder := api.Holder{Hold: api.Hold{Owner: fmt.Sprint("job", fence), Fence: fence}}
		return api.Why{Lock: lock, Holds: 1, Holders: []api.Holder{holder}, Queue: 1, Waiters: []api.Waiter{{Owner: "me", Place: 1}}}
	}
	got := progress([]api.Why{held("gpu", 1), held("db", 2)}, []api.Why{held("gpu", 3), held("db", 4)}, "me")
	if got != "gpu is held by job3 (for 0s); your place is 1 of 1. db is held by job4 (for 0s); your place is 1 of 1" {
		t.Errorf("got %q", got)
	}
}

func TestIdlePoolIsBlamedOnlyIfTheWaiterNeedsItsStoppedSlots(t *testing.T) {
	why := api.Why{Slots: 4, Stopped: 1, Barred: []api.Barred{{Owner: "large", Needs: 4}, {Owner: "joint", Elsewhere: true}}}
	for owner, want := range map[string]bool{"large": true, "joint": false, "small": false} {
		if isObstacle(why, owner) != want {
			t.Errorf("%s: want %v", owner, want)
		}
	}
}

func TestGivingUpOnAnIdlePoolNamesItsStoppedSlot(t *testing.T) {
	table := map[string]api.Why{"gpu": {Slots: 4, Stopped: 1}, "cpu": {Holds: 1, Used: 2, Slots: 2}}
	look := func(name string) (api.Why, error) { return table[name], nil }
	for other, want := range map[string]string{"free": "; 1 slot is stopped (see lockctl pauses)", "cpu": "; 2 of 2 slots are in use"} {
		got := firstObstacle([]string{"gpu", other}, "me", look)
		if got != want {
			t.Errorf("beside %s: got %q, want %q", other, got, want)
		}
	}
}

func TestGivingUpLooksPastAPoolWithIdleSlots(t *testing.T) {
	cyd := []api.Holder{{Hold: api.Hold{Owner: "cyd"}}}
	table := map[string]api.Why{
		"roomy":  {Lock: "roomy", Holds: 1, Used: 1, Slots: 4},
		"capped": {Lock: "capped", Holds: 1, Holders: cyd, Used: 1, Slots: 4, PerUser: 1},
		"db":     {Lock: "db", Holds: 1, Holders: cyd},
	}
	look := func(name string) (api.Why, error) { return table[name], nil }
	for locks, want := range map[string]string{
		"roomy free db": "; 1 of 4 slots are in use; db is held by cyd",
		"roomy capped":  "; 1 of 4 slots are in use; capped is held by cyd; 1 of 4 slots are in use, and each user may have 1",
		"db capped":     "",
	} {
		got := firstObstacle(strings.Fields(locks), "me", look)
		if got != want {
			t.Errorf("%s: got %q, want %q", locks, got, want)
		}
	}
}

func TestWaitAndRefusalNameTheJobForWhichACapKeepsRoom(t *testing.T) {
	why := api.Why{
		Holds: 1, Used: 1, Slots: 4, PerUser: 2, Rooms: []api.Room{{User: "ann", Has: 1, Owner: "h_2_ann", Needs: 2}},
		Waiters: []api.Waiter{{Owner: "h_3_ann", Place: 2, Hindrance: api.HindranceRoom}},
	}
	look := func(string) (api.Why, error) { return why, nil }
	for owner, want := range map[string]bool{"h_3_ann": true, "h_4_ann": true, "h_5_bob": false} {
		for _, line := range []string{summary(why, owner), firstObstacle([]string{"gpu"}, owner, look)} {
			if strings.Contains(line, "keeps room for h_2_ann") != want {
				t.Errorf("%s is told %q", owner, line)
			}
		}
	}
}
