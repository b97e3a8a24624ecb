package cluster

import (
	"errors"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestTryOutlastsItsDeadlineWhileASilentHolderMayReturn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		s.serveClients()
		s.grow(1)
		n := s.leader()
		time.Sleep(5 * time.Second)
		s.mustAcquire(n, schema.Acquire{Owner: "silent", Locks: []string{"db"}, Extras: schema.Extras{Failover: 20_000, Notice: 20_000}}, schema.Granted, func(schema.Event) {})
		time.Sleep(time.Minute)
		j := s.newOverloadJob("n1", "db", client.Options{Try: true, ConnectPatience: time.Second})
		began := time.Now()
		err := j.Lock(t.Context())
		if took := time.Since(began); err != nil || took < 5*time.Second {
			t.Errorf("got %v after %v, want the lock after the holder's 6 s", err, took)
		}
		err = errors.Join(j.Unlock(t.Context()), j.Close())
		if err != nil {
			t.Error(err)
		}
	})
}
