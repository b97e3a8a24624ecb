package liveness

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/pidprobe"
)

// A realWatch watches this host. Its table counts the holds that it is told to end, and those that children keep.
type realWatch struct {
	*Watch
	ended, kept atomic.Int64
}

func startRealWatch(t testing.TB, run func(func())) *realWatch {
	w := new(realWatch)
	var all sync.WaitGroup
	if run == nil {
		run = all.Go
	}
	w.Watch = New(Config{
		Log: hclog.NewNullLogger(), Context: t.Context(), Run: run,
		Answers:    func(schema.Ask) bool { return true },
		Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
		Kept:       func(context.Context, schema.KeptBy) error { w.kept.Add(1); return nil },
		Report: func(_ context.Context, gone schema.ProcessGone) error {
			w.ended.Add(int64(len(gone.Fences)))
			return nil
		},
	}, "h")
	err := w.Start(nil, OpenKernel)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { all.Wait(); _ = w.Close() })
	return w
}

// grant answers a request, and returns the event that the node has yet to get.
func (w *realWatch) grant(p schema.Process, f schema.Fence) schema.Event {
	a := schema.Acquire{ID: schema.RequestID{byte(f), byte(f >> 8)}, Autounlock: true, Process: p}
	claim, _ := w.Asks(a, false)
	claim.Answer(f)
	return schema.Event{Kind: schema.EventGranted, ID: a.ID, Process: p, Autounlock: true, Fence: f}
}

// startParent starts a shell in a session of its own. work makes it begin its children and fail. These last until end.
func startParent(t testing.TB, children int) (p schema.Process, work, end func()) {
	const script = `read x; exec 3<&0; i=0; while [ $i -lt $1 ]; do read x <&3 & i=$((i + 1)); done; exit 1`
	c := exec.Command("sh", "-c", script, "sh", fmt.Sprint(children))
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input, feed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	c.Stdin = input
	t.Cleanup(func() { _ = feed.Close() })
	err = c.Start()
	if err != nil {
		t.Fatal(err)
	}
	found, err := pidprobe.Lookup(int32(c.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	work = func() {
		_, _ = io.WriteString(feed, "\n")
		_ = c.Wait()
	}
	return schema.Process{Host: "h", Boot: pidprobe.Here(), PID: found.PID, Start: found.Start}, work, func() { _ = feed.Close() }
}

func TestChildKeepsAHoldOfWhichTheNodeHearsAfterTheHoldersEnd(t *testing.T) {
	w := startRealWatch(t, nil)
	holder, work, end := startParent(t, 1)
	news := w.grant(holder, 1)
	work()
	w.Note([]schema.Event{news})
	testwait.Until(t, "a report about the hold", func() bool { return w.kept.Load()+w.ended.Load() > 0 })
	if w.ended.Load() > 0 {
		t.Fatal("the hold has ended beside the child")
	}
	end()
	testwait.Until(t, "the end of the hold", func() bool { return w.ended.Load() > 0 })
}

// BenchmarkLook measures one look on a host with 5,000 processes, while children keep the holds of ended holders.
func BenchmarkLook(b *testing.B) {
	const processes = 5000
	for _, size := range []struct{ holders, holds, children int }{{1, 1, 1}, {1, 1, 300}, {1, 5000, 1}, {1, 5000, 300}, {300, 1, 1}} {
		b.Run(fmt.Sprintf("holders=%d/holds=%d/children=%d", size.holders, size.holds, size.children), func(b *testing.B) {
			_, startStrangers, _ := startParent(b, processes-size.holders*size.children)
			startStrangers()
			before := liveHeap()
			w, fence := startRealWatch(b, func(func()) {}), schema.Fence(0)
			for range size.holders {
				holder, work, _ := startParent(b, size.children)
				for range size.holds {
					fence++
					w.Note([]schema.Event{w.grant(holder, fence)})
				}
				work()
				testwait.Until(b, "the end of a holder", func() bool { return w.HasEnded(holder) })
			}
			var picture family.Picture
			began := cpuTime()
			for b.Loop() {
				r, _ := w.beginRound()
				err := w.look(&picture, r)
				if !w.endRound(r, err == nil) || err != nil || len(w.children) != int(fence) {
					b.Fatalf("%d of %d holds are kept; error %v", len(w.children), fence, err)
				}
			}
			b.ReportMetric(float64(cpuTime()-began)/float64(time.Millisecond)/float64(b.N), "cpu-ms/op")
			b.ReportMetric(float64(liveHeap()-before)/1024, "heap-KB")
			runtime.KeepAlive(&picture)
		})
	}
}

// BenchmarkRequestThatIsNoStep measures all that the watch does for a lock and its release.
func BenchmarkRequestThatIsNoStep(b *testing.B) {
	w, fence := startRealWatch(b, nil), schema.Fence(0)
	holder, work, _ := startParent(b, 0)
	defer work()
	b.ReportAllocs()
	for b.Loop() {
		fence++
		e := w.grant(holder, fence)
		w.Note([]schema.Event{e, {Kind: schema.EventReleased, Fence: fence}})
	}
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func TestNoDescriptorOfAnEndedHolderStaysOpen(t *testing.T) {
	w := startRealWatch(t, nil)
	p, work, _ := startParent(t, 0)
	w.Note([]schema.Event{w.grant(p, 1)})
	work()
	testwait.Until(t, "the end of the hold", func() bool { return w.ended.Load() > 0 })
	w.mu.Lock()
	defer w.mu.Unlock()
	for process, a := range w.askers {
		if a.exit != nil {
			t.Errorf("the node still has a pidfd of process %d", process.PID)
		}
	}
}
