package cluster

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// busyLog is a log on a disk that other programs keep busy.
type busyLog struct {
	faultyLog
	delay atomic.Int64
}

func (b *busyLog) StoreLogs(logs []*raft.Log) error {
	time.Sleep(time.Duration(b.delay.Load()))
	return b.faultyLog.StoreLogs(logs)
}

func busyLogOf(n *Node) *busyLog { return n.cfg.Stores.Log.(*busyLog) }

// hostTroubles are the findings about a server's host. cause returns what the advice asks for.
var hostTroubles = []struct {
	finding, advice string
	cause           func(n, witness *Node) (mend func())
}{
	{"nearly full", "make room", func(n, _ *Node) func() {
		n.server.diskWatch.Space.Set(0, true)
		return func() { n.server.diskWatch.Space.Set(1<<40, false) }
	}},
	{"hangs", "check the storage; the server returns by itself", func(n, _ *Node) func() {
		hang := make(chan struct{})
		busyLogOf(n).set(nil, hang)
		return func() { close(hang) }
	}},
	{"to write to its disk", "give its data directory a disk that other programs do not keep busy", func(n, _ *Node) func() {
		busyLogOf(n).delay.Store(int64(300 * time.Millisecond))
		return func() { busyLogOf(n).delay.Store(0) }
	}},
	{"the clock of server", "run NTP", func(n, witness *Node) func() {
		// All nodes of a simulation have one clock, so the witness gets further reports with a wrong time.
		ctx, mend := context.WithCancel(witness.life.Context())
		go func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				for _, l := range witness.router.allLinks() {
					if l.ID == n.self.id {
						l.Reports.Note(health.Report{}.Append(nil, time.Now().Add(time.Minute)), time.Now())
					}
				}
			}
		}()
		return mend
	}},
}

func TestSimulatedAdviceOnHostsIsSafe(t *testing.T) {
	testenv.Slow(t)
	for _, c := range hostTroubles {
		for _, role := range []string{"leader", "follower"} {
			t.Run(c.finding+", "+role, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 0)
					s.configure = func(c *Config) { c.Stores.Log = &busyLog{faultyLog: faultyLog{LogStore: c.Stores.Log}} }
					s.grow(3)
					defer s.close()
					n, witness := s.leader(), s.follower()
					if role == "follower" {
						n, witness = witness, n
					}
					grants := func() bool {
						ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
						defer cancel()
						res, err := witness.Submit(ctx, schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint("at", time.Now().UnixNano())}})
						return err == nil && res.Code == schema.Granted
					}
					// grantUntil reports whether the finding comes or goes while the cluster is in use.
					grantUntil := func(found bool) bool {
						for range 150 {
							time.Sleep(time.Second)
							if grants() && (finding(t, witness, c.finding).Text != "") == found {
								return true
							}
						}
						return false
					}
					mend := c.cause(n, witness)
					came, p := grantUntil(true), finding(t, witness, c.finding)
					mend()
					if !came || !strings.HasPrefix(p.Do, c.advice) {
						t.Errorf("got %+v; want grants, and the advice %q", p, c.advice)
					}
					if !grantUntil(false) {
						t.Errorf("after the advice: got %+v; want grants, and no finding", finding(t, witness, c.finding))
					}
				})
			})
		}
	}
}

func TestSimulatedAdviceFormsANewCluster(t *testing.T) {
	testenv.Slow(t)
	inLAN(t, 0, func(t *testing.T, l *lan) {
		a := &autoscaled{lan: l, configs: make(map[string]Config)}
		a.add("s1")
		a.add("s2")
		time.Sleep(15 * time.Second)
		p := finding(t, a.up[1].Node, "does not exist yet")
		if !strings.HasPrefix(p.Do, "start lockerd on all servers") {
			t.Fatalf("got %+v, want the advice to start the servers", p)
		}
		a.add("s3")
		a.awaitVoters(3)
		a.mustGrant()
		p = finding(t, a.up[1].Node, "does not exist yet")
		if p.Text != "" {
			t.Errorf("after the advice: got %+v", p)
		}
	})
}
