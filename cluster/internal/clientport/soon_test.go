package clientport

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

func TestOnlyTheOldestWaiterOfALockHearsSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &newsPoller{queues: make(map[string]*localQueue)}
		var all []*subscriber
		var told []int
		for i, lock := range []string{"a", "b", "a", "a", "a", "b", "a"} {
			request := &transport.Request{Locks: []string{lock}}
			all = append(all, &subscriber{request: request, queueNumber: schema.QueueNumber(i + 1), wake: func() { told = append(told, i) }})
		}
		for _, i := range []int{4, 6, 5, 2, 0, 3, 1} { // the order of arrival is not that of the table
			d.joinQueue(all[i])
		}
		for _, step := range []struct{ leave, told []int }{
			{[]int{2}, nil},
			{[]int{0, 0}, []int{3}},
			{[]int{3, 4}, []int{6}},
			{[]int{1}, []int{5}},
			{[]int{5, 6}, nil},
		} {
			d.mu.Lock()
			told = nil
			for _, i := range step.leave {
				d.leaveQueue(all[i])
			}
			d.mu.Unlock()
			time.Sleep(2 * soonDelay)
			synctest.Wait()
			if !slices.Equal(told, step.told) {
				t.Errorf("after the waiters %v have left, %v were told; want %v", step.leave, told, step.told)
			}
		}
		if len(d.queues) != 0 {
			t.Errorf("%d empty queues are left", len(d.queues))
		}
	})
}
