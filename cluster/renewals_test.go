package cluster

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

func TestOnlyRoutineRenewalsWaitToShareEntries(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		n := s.leader()
		renew := func(f fsm.Fence, limit time.Duration) {
			sent := time.Now()
			res, err := n.Submit(t.Context(), fsm.Renew{Owner: "job", Fence: f, Pin: fsm.Pin{Turn: 1}})
			if took := time.Since(sent); err != nil || res.Code != fsm.Done || took > limit {
				t.Errorf("fence %d: got %v and %v after %v, want Done within %v", f, res.Code, err, took, limit)
			}
		}
		var fences []fsm.Fence
		for i := range 100 {
			res, err := n.Submit(t.Context(), fsm.Acquire{Owner: "job", Locks: []string{fmt.Sprint(i)}, Extras: fsm.Extras{Failover: 60_000}})
			if err != nil || res.Code != fsm.Granted {
				t.Fatal(res, err)
			}
			fences = append(fences, res.Fence)
		}
		renew(fences[0], routineWait/2) // the job is about to start

		time.Sleep(15 * time.Second)
		before := n.server.raft.LastIndex()
		var jobs sync.WaitGroup
		for _, f := range fences {
			jobs.Go(func() { renew(f, 2*routineWait) })
			time.Sleep(time.Millisecond)
		}
		jobs.Wait()
		if entries := n.server.raft.LastIndex() - before; entries > 10 {
			t.Errorf("%d renewals took %d log entries, want at most 10", len(fences), entries)
		}

		time.Sleep(44 * time.Second)
		renew(fences[0], routineWait/2) // the job is about to pause
	})
}
