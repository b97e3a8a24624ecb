package liveness

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// The kernel sends a job's writes to the file server even after the job's death. So a death ends a hold that
// [AwaitsSync] only in the report of a node that has synced after the hold's last anchor has closed.

// AllDevices stands for every file system of the host.
const AllDevices = ""

// syncPause is the pause before a failed sync is tried again.
const syncPause = time.Second

// Writes says where a hold may have pending writes.
type Writes struct {
	Fence   fsm.Fence
	Facts   fact.Writes `json:",omitzero"`  // zero in the answer of a server of format 12
	Devices []string    `json:",omitempty"` // none if the holder has not named them all
}

// AwaitsSync reports whether a hold may have pending writes that keep its lock. h may be nil.
func AwaitsSync(h *fsm.Hold) bool { return h != nil && h.Facts().Writes.KeepLock() }

// WritesOf lists those of the holds that await a sync.
func WritesOf(m *fsm.Machine, fences []fsm.Fence) (list []Writes) {
	for _, f := range fences {
		h := m.Hold(f)
		if !AwaitsSync(h) {
			continue
		}
		w := Writes{Fence: f, Facts: h.Facts().Writes}
		if w.Facts.Kind == fact.WritesNamed {
			w.Devices = w.Facts.Devices()
		}
		list = append(list, w)
	}
	return list
}

// holdSync is the wait of one hold for its writes.
type holdSync struct {
	done   bool
	cancel context.CancelFunc
}

// isSyncing needs l.mu, like forgetSync.
func (l *Watch) isSyncing(f fsm.Fence) bool { return l.syncs[f] != nil && !l.syncs[f].done }

// forgetSync is for a hold that has ended, or whose job may have written again.
func (l *Watch) forgetSync(f fsm.Fence) {
	if s := l.syncs[f]; s != nil {
		s.cancel()
		delete(l.syncs, f)
	}
}

// forgetSyncsOfAnchored calls forgetSync for the holds that have an anchor at another node.
func (l *Watch) forgetSyncsOfAnchored(fences, unanchored []fsm.Fence) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range fences {
		if l.syncs[f] != nil && !slices.Contains(unanchored, f) {
			l.forgetSync(f)
		}
	}
}

// withoutUnsynced returns the holds of a dead process that can be reported now. Each other one gets its report
// after its own sync, so that it delays nothing else.
func (l *Watch) withoutUnsynced(w *watchedProcess, fences []fsm.Fence) ([]fsm.Fence, error) {
	if l.Sync == nil || len(fences) == 0 {
		return fences, nil
	}
	list, err := l.Writes(l.Context, fences)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	unsynced := make(map[fsm.Fence]bool)
	for _, writes := range list {
		f := writes.Fence
		if l.syncs[f] != nil && l.syncs[f].done {
			continue
		}
		unsynced[f] = true
		delete(w.reported, f)
		if l.fences[f] == w && l.anchors[f] == nil && l.syncs[f] == nil {
			l.beginSync(w, writes)
		}
	}
	return slices.DeleteFunc(slices.Clone(fences), func(f fsm.Fence) bool { return unsynced[f] }), nil
}

// beginSync needs l.mu.
func (l *Watch) beginSync(w *watchedProcess, writes Writes) {
	ctx, cancel := context.WithCancel(l.Context)
	s := &holdSync{cancel: cancel}
	l.syncs[writes.Fence] = s
	l.Run(func() {
		defer cancel()
		l.syncHold(ctx, writes)
		l.mu.Lock()
		defer l.mu.Unlock()
		if ctx.Err() == nil {
			s.done = true
			l.report(w)
		}
	})
}

// syncHold returns when the writes have arrived, or when ctx ends. A sync of all devices needs no access to a mount,
// but also waits for the file servers of other jobs.
func (l *Watch) syncHold(ctx context.Context, writes Writes) {
	if len(writes.Devices) > 0 {
		stop := l.explainSync(ctx, writes.Fence, explain.KeptByWrites)
		err := l.syncEach(ctx, writes.Devices)
		stop()
		if err == nil || ctx.Err() != nil {
			return
		}
		l.Log.Info("cannot sync the file systems of a killed job alone; will sync all", "fence", writes.Fence, "error", err)
	}
	defer l.explainSync(ctx, writes.Fence, explain.KeptByHostsWrites)()
	for told := false; ; told = true {
		err := l.syncDevice(ctx, AllDevices)
		if err == nil || ctx.Err() != nil {
			return
		}
		if !told {
			l.Log.Warn("cannot sync the writes of a killed job, so its lock stays held; will retry", "fence", writes.Fence, "error", err)
		}
		_ = ctxtime.Sleep(ctx, syncPause) // the next round looks at ctx
	}
}

func (l *Watch) syncEach(ctx context.Context, devices []string) error {
	for _, device := range devices {
		err := l.syncDevice(ctx, device)
		if err != nil {
			return err
		}
	}
	return nil
}

// explainSync lets users see why a hold lasts, unless the caller soon calls stop.
func (l *Watch) explainSync(ctx context.Context, f fsm.Fence, text string) (stop func()) {
	ctx, stop = context.WithCancel(ctx)
	l.Run(func() {
		err := ctxtime.Sleep(ctx, explainAfter)
		if err == nil && l.Kept != nil {
			l.Kept(ctx, fsm.KeptBy{Fence: f, Text: text, Kind: fact.KeptWrites})
		}
	})
	return stop
}

// A syncCall is one call of Config.Sync, which serves all holds that have asked before its start.
type syncCall struct {
	done chan struct{}
	err  error
}

// syncDevice waits for a sync that begins from now on. Each device has one call at a time, so a file server that
// hangs ties up only one.
func (l *Watch) syncDevice(ctx context.Context, device string) error {
	l.mu.Lock()
	call, running := l.nextCalls[device]
	if call == nil {
		call = &syncCall{done: make(chan struct{})}
		l.nextCalls[device] = call
	}
	l.mu.Unlock()
	if !running {
		l.Run(func() { l.makeCalls(device) })
	}
	select {
	case <-call.done:
		return call.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (l *Watch) makeCalls(device string) {
	for call := l.takeCall(device); call != nil; call = l.takeCall(device) {
		call.err = l.Sync(l.Context, device)
		close(call.done)
	}
}

// takeCall returns nil if no hold waits for a further sync of the device.
func (l *Watch) takeCall(device string) *syncCall {
	l.mu.Lock()
	defer l.mu.Unlock()
	call := l.nextCalls[device]
	l.nextCalls[device] = nil
	if call == nil {
		delete(l.nextCalls, device)
	}
	return call
}
