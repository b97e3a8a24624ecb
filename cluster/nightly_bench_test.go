package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file measures a job with many steps on three servers, with Go clients.

const nightlySteps, nightlyLicences = 5000, 50

// BenchmarkNightly queues all steps of a nightly, and drains its host. The leader stops when a third of the steps
// have run. One iteration is a nightly.
func BenchmarkNightly(b *testing.B) {
	var whys []time.Duration
	for b.Loop() {
		whys = append(whys, runNightly(b)...)
	}
	slices.Sort(whys)
	for unit, at := range map[string]int{"why-p50-ms": len(whys) / 2, "why-p99-ms": len(whys) * 99 / 100, "why-max-ms": len(whys) - 1} {
		b.ReportMetric(whys[at].Seconds()*1000, unit)
	}
}

// nightly is the job of BenchmarkNightly.
type nightly struct {
	b     *testing.B
	addrs []string
	job   *locker.Locker
	begin chan struct{} // closed when the steps may end
	inUse [nightlyLicences]atomic.Bool
	done  atomic.Int32
}

// runNightly returns the times of the answers of why.
func runNightly(b *testing.B) []time.Duration {
	ctx, cancel := context.WithTimeout(b.Context(), 3*time.Minute)
	var steps, asking sync.WaitGroup
	defer func() { cancel(); steps.Wait(); asking.Wait() }()
	n := &nightly{b: b, begin: make(chan struct{})}
	f := newFarm(b, 3, func(c *Config) {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		must(b, err)
		n.addrs, c.Clients = append(n.addrs, ln.Addr().String()), []net.Listener{ln}
	})
	leader := slices.Index(f.nodes, f.leader())
	witness := f.nodes[(leader+1)%len(f.nodes)]
	submit := func(c schema.Command) {
		_, err := witness.Submit(ctx, c)
		must(b, err)
	}
	await := func(what string, reached func(*fsm.View) bool) {
		for ok := false; !ok; time.Sleep(5 * time.Millisecond) {
			if ctx.Err() != nil || b.Failed() {
				b.Fatalf("gave up waiting for %s, after %d steps", what, n.done.Load())
			}
			witness.server.replica.View(func(m *fsm.View) { ok = reached(m) })
		}
	}
	submit(schema.SetSlots{Lock: "lic", Count: nightlyLicences})
	var err error
	n.job, err = locker.New(locker.Options{Hosts: n.addrs, User: "nightly", Locks: []string{"nightly"}, Autounlock: true})
	must(b, err)
	defer n.job.Close()
	must(b, n.job.Lock(ctx))
	for i := range nightlySteps {
		steps.Go(func() { n.runStep(ctx, i) })
		if asked := i + 1; asked%250 == 0 { // so that no listener's backlog overflows
			await("the queue", func(m *fsm.View) bool { return m.QueueLen("lic") == asked-nightlyLicences })
		}
	}
	var host string
	witness.server.replica.View(func(m *fsm.View) { host = m.Holders("nightly")[0].Process.Host })
	submit(schema.Pause{Scope: schema.ScopeHost, Name: schema.LowerHost(host)})
	submit(schema.Acquire{Owner: "newcomer", Locks: []string{"lic"}, Block: true, Process: schema.Process{Host: host}, Extras: schema.Extras{Terms: &schema.Terms{Take: 1}}})

	var whys []time.Duration
	asking.Go(func() { whys = n.timeWhy(ctx, witness) })
	close(n.begin)
	await("a third of the steps", func(*fsm.View) bool { return n.done.Load() >= nightlySteps/3 })
	abruptly, stop := context.WithCancel(ctx)
	stop()
	_ = f.nodes[leader].Close(abruptly) // it fails for lack of time
	f.nodes = slices.Delete(f.nodes, leader, leader+1)
	steps.Wait()
	must(b, n.job.Unlock(ctx))
	await("an empty host", func(m *fsm.View) bool { return m.Counts().Holds == 0 && m.QueueLen("lic") == 1 })
	cancel()
	asking.Wait()
	return whys
}

func (n *nightly) runStep(ctx context.Context, i int) {
	first := i % len(n.addrs)
	l, err := locker.New(locker.Options{
		Hosts: slices.Concat(n.addrs[first:], n.addrs[:first]), User: fmt.Sprint("step", i), Locks: []string{"lic"}, Take: 1, Autounlock: true,
		Inside: []transport.Outer{{Fence: n.job.Fence(), ID: n.job.Grant().ID}},
	})
	if err == nil {
		defer l.Close()
		err = l.Lock(ctx)
	}
	if err == nil {
		n.useSlot(ctx, l.Slots()[0])
		err = l.Unlock(ctx)
	}
	if err != nil && !n.b.Failed() {
		n.b.Errorf("step %d: %v", i, err)
	}
	n.done.Add(1)
}

func (n *nightly) useSlot(ctx context.Context, slot uint32) {
	wasUsed := n.inUse[slot].Swap(true)
	if wasUsed {
		n.b.Errorf("slot %d was granted twice", slot)
	}
	select {
	case <-n.begin:
	case <-ctx.Done():
	}
	time.Sleep(50 * time.Millisecond)
	n.inUse[slot].Store(false)
}

// timeWhy asks until ctx ends. An answer that has waited for the election counts too.
func (n *nightly) timeWhy(ctx context.Context, node *Node) (times []time.Duration) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		began := time.Now()
		_, err := node.Why(ctx, "nightly", "")
		times = append(times, time.Since(began))
		if err != nil && ctx.Err() == nil {
			n.b.Logf("why: %v", err)
		}
	}
	return times
}
