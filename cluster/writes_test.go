package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/pidprobe"
)

// The devices of a writingHost.
const (
	hungDevice   = "0:51"
	goodDevice   = "0:52"
	hiddenDevice = "0:53"
)

// writingHost has a node, and a file server that hangs until repair.
type writingHost struct {
	*lanHost
	t         *testing.T
	config    Config
	processes *fakeProcesses
	repaired  chan struct{}
	lastPID   int32

	mu    sync.Mutex
	syncs []string // the devices of all calls that have begun
}

func newWritingHost(t *testing.T, l *lan, agent bool) *writingHost {
	h := &writingHost{lanHost: &lanHost{lan: l}, t: t, processes: newFakeProcesses(), repaired: make(chan struct{}), lastPID: 1 << 22}
	h.config = Config{
		Name: "w", Host: "w", SimulatedBoot: "boot-w/1", Agent: agent, Advertise: "198.18.0.1", Join: []string{"192.0.2.1:1754"}, Sync: h.sync,
		Processes: func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
			return h.processes.watcher(dead), nil
		},
	}
	if !agent {
		h.config.DataDir, h.config.LogStore, h.config.HistoryAge = t.TempDir(), LogStoreBolt, -1
	}
	h.start()
	return h
}

func (h *writingHost) start() {
	h.lanHost = h.lan.start(h.config, h.config.Advertise)
	h.awaitReady()
	time.Sleep(3 * time.Second)
}

func (h *writingHost) sync(ctx context.Context, device string) error {
	h.mu.Lock()
	h.syncs = append(h.syncs, device)
	h.mu.Unlock()
	switch device {
	case goodDevice:
		return nil
	case hiddenDevice:
		return errors.New("permission denied")
	}
	select {
	case <-h.repaired:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *writingHost) wantSyncs(devices ...string) {
	h.t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if !slices.Equal(h.syncs, devices) {
		h.t.Errorf("got syncs of %q, want %q", h.syncs, devices)
	}
}

func (h *writingHost) spawn() schema.Process {
	h.lastPID++
	return schema.Process{Host: "w", PID: h.lastPID, Start: 1, Boot: h.config.SimulatedBoot}
}

func (h *writingHost) killProcess(p schema.Process) {
	h.processes.kill(liveness.Probed(p))
	time.Sleep(5 * time.Second)
}

// take takes a lock as lockersh does. The lock "seen" is pinned by writes, and "sudo" by a process. Devices stand for --files.
func (h *writingHost) take(p schema.Process, lock string, devices ...string) schema.Fence {
	request := schema.Acquire{Owner: lock, ID: schema.RequestID{1}, Locks: []string{lock}, Process: p, Autounlock: true}
	pinnedBy := map[string]string{"seen": "any words", "sudo": explain.WritesTo("(7)")}[lock] // no text may decide
	pinKind := map[string]fact.Pin{"seen": fact.PinWrites, "sudo": fact.PinProcess}[lock]
	if pinnedBy != "" {
		request.Failover, request.Notice = 60_000, 10_000
	}
	_, res, err := h.Acquire(h.t.Context(), request, func(schema.Event) {})
	if err != nil || res.Code != schema.Granted {
		h.t.Fatalf("%s: got %+v, %v", lock, res, err)
	}
	if pinnedBy != "" {
		_, err = h.Submit(h.t.Context(), schema.Renew{Owner: lock, Fence: res.Fence, Pin: schema.Pin{Turn: 1, Pinned: true}, PinnedBy: pinnedBy, PinKind: pinKind})
	} else if devices != nil {
		writes := fact.Writes{Kind: fact.WritesNamed}
		for _, device := range devices {
			writes.Mounts = append(writes.Mounts, fact.NewMount(device, "filer:/export"))
		}
		_, err = h.Submit(h.t.Context(), schema.NoteWarning{Owner: lock, Fence: res.Fence, Turn: 1, Writes: &writes})
	}
	nodetest.Must(h.t, err)
	time.Sleep(time.Second)
	return res.Fence
}

// wantHeld returns the holds by their locks.
func (h *writingHost) wantHeld(locks ...string) map[string]api.Hold {
	h.t.Helper()
	table, err := h.lan.all[0].LocksOn(h.t.Context(), "w")
	nodetest.Must(h.t, err)
	var held []string
	holds := make(map[string]api.Hold)
	for _, hold := range table.Holds {
		held, holds[hold.Lock] = append(held, hold.Lock), hold
	}
	if !slices.Equal(held, slices.Sorted(slices.Values(locks))) {
		h.t.Fatalf("got the holds %q, want %q", held, locks)
	}
	return holds
}

func (h *writingHost) repair() {
	h.t.Helper()
	close(h.repaired)
	time.Sleep(30 * time.Second)
	h.wantHeld()
}

func TestKilledJobKeepsItsLockUntilItsWritesArrive(t *testing.T) {
	for _, agent := range []bool{true, false} {
		t.Run(fmt.Sprint("agent=", agent), func(t *testing.T) {
			inLAN(t, 1, func(t *testing.T, l *lan) {
				h := newWritingHost(t, l, agent)
				p := h.spawn()
				h.take(p, "files", goodDevice, hungDevice)
				h.take(p, "seen")
				h.take(p, "hidden", hiddenDevice)
				h.take(p, "elsewhere", goodDevice)
				h.take(p, "sudo")
				h.take(p, "plain")
				h.killProcess(p)
				holds := h.wantHeld("files", "seen", "hidden")
				for lock, want := range map[string]string{"files": explain.KeptByWrites + " (waiting for filer)", "seen": explain.KeptByHostsWrites, "hidden": explain.KeptByHostsWrites} {
					if got := holds[lock].KeptBy; got != want {
						t.Errorf("%s is kept by %q, want %q", lock, got, want)
					}
				}
				h.repair()
			})
		})
	}
}

func TestOnlyASyncAfterTheLastAnchorCounts(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		h := newWritingHost(t, l, true)
		first, second, third := h.spawn(), h.spawn(), h.spawn()
		h.take(first, "first", hungDevice)
		lift, err := h.Anchor(second, h.take(second, "second", hungDevice), func() {})
		nodetest.Must(t, err)
		h.take(third, "third", hungDevice)
		h.killProcess(second)
		h.wantSyncs()
		h.killProcess(first)
		lift()
		h.killProcess(third)
		h.wantSyncs(hungDevice)
		h.repaired <- struct{}{} // ends only that call
		time.Sleep(time.Second)
		h.wantHeld("second", "third")
		h.repair()
		h.wantSyncs(hungDevice, hungDevice)
	})
}

func TestNodeStopsDuringASyncAndTheNextOneRepeatsIt(t *testing.T) {
	inLAN(t, 1, func(t *testing.T, l *lan) {
		h := newWritingHost(t, l, true)
		p := h.spawn()
		h.take(p, "files", hungDevice)
		h.killProcess(p)
		nodetest.Must(t, h.Close(t.Context()))
		time.Sleep(time.Minute)
		nodetest.Must(t, l.all[0].Dead(t.Context(), schema.Process{Host: p.Host, PID: p.PID}))
		if doubt := h.wantHeld("files")["files"].Unsure; !strings.Contains(doubt, "for two minutes, and run sync") {
			t.Errorf("after DEAD_PID without a node, got the doubt %q", doubt)
		}
		h.start()
		time.Sleep(time.Minute)
		h.wantHeld("files")
		h.repair()
	})
}

func TestOtherReportsOfADeathWaitForTheSyncToo(t *testing.T) {
	for name, report := range map[string]func(*writingHost, schema.Process){
		"gossip": func(h *writingHost, p schema.Process) {
			h.lan.net.Isolate(h.pipe)
			time.Sleep(10 * time.Second)
			h.killProcess(p)
			time.Sleep(time.Minute)
			h.wantHeld("seen", "files")
			h.lan.net.Heal()
			time.Sleep(30 * time.Second)
		},
		"DEAD_PID": func(h *writingHost, p schema.Process) {
			nodetest.Must(h.t, h.lan.all[0].Dead(h.t.Context(), schema.Process{Host: p.Host, PID: p.PID}))
			h.wantHeld("seen", "files")
			h.killProcess(p)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inLAN(t, 3, func(t *testing.T, l *lan) {
				h := newWritingHost(t, l, false)
				p := h.spawn()
				h.take(p, "seen")
				h.take(p, "files", hungDevice)
				h.take(p, "plain")
				report(h, p)
				h.wantHeld("seen", "files")
				h.repair()
			})
		})
	}
}
