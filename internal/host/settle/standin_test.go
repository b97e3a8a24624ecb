package settle

import (
	"io/fs"
	"testing"
	"testing/fstest"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// startInPod is start for a process that sees the mounts, but no connection.
func (s *site) startInPod(t *testing.T) *Host {
	h, table := s.start(t), s.mounts()
	table[0].Type, table[0].Options = "nfs4", "rw,clientaddr=198.51.100.2,addr=198.51.100.100"
	h.kernel = kernel{fstest.MapFS{}, func() []procfs.Mount { return table }, s.ping}
	return h
}

func TestPodWaitsLongOnlyAfterASlowAnswer(t *testing.T) {
	const second, flush = time.Second, 30 * time.Second
	for name, c := range map[string]struct {
		site *site
		want time.Duration // besides the flush
	}{
		"healthy":              {&site{}, 0},
		"firewall":             {&site{always: "drop"}, 0},
		"hidden mount":         {&site{always: "drop hidden"}, second},
		"busy mount":           {&site{during: "hang", to: 3 * second}, 3 * second},
		"end of an outage":     {&site{during: "drop hang", to: 2 * second}, second + LongCalm},
		"long outage":          {&site{during: "drop hang", to: 400 * second}, 400*second + LongCalm},
		"only the mount hangs": {&site{during: "hang", to: 20 * second}, 20*second + LongCalm},
		"soft mount":           {&site{during: "refuse soft", to: 2 * second}, LongCalm},
		"the mount gets lost":  {&site{always: "soft", during: "hidden", from: second, to: time.Hour}, lookPause + LongCalm},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			h := c.site.startInPod(t)
			h.syncs.call = func(string) error { return ctxtime.Sleep(t.Context(), flush) }
			took := c.site.await(t, h, named(onFiler)) - flush
			if took.Truncate(second) != c.want {
				t.Errorf("%s: waited %v, want %v", name, took, c.want)
			}
		})
	}
}

func TestLostMountDoesNotEndThePodsWaitForAnother(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const outage = 400 * time.Second
		s := &site{during: "drop hang", to: outage}
		h := s.startInPod(t)
		lost, ask := fact.NewMount("0:99", "filer:/lost"), h.asks.call
		table := append(h.kernel.mounts(), procfs.Mount{Dev: 99, Type: "nfs4", Source: "filer:/lost"})
		h.kernel.mounts = func() []procfs.Mount { return table }
		h.asks.call = func(device string) error {
			if device == lost.Device {
				return fs.ErrPermission
			}
			return ask(device)
		}
		took := s.await(t, h, named(lost, onFiler))
		if took < outage+LongCalm {
			t.Errorf("waited %v, want at least %v", took, outage+LongCalm)
		}
	})
}

// An outage of the second server begins and ends while the pod waits for the first one.
func TestPodWaitsForAllItsMountsAfterOneSlowAnswer(t *testing.T) {
	const from, to = LongCalm / 2, LongCalm
	other := fact.NewMount("0:99", "other:/export")
	for _, mounts := range [][]fact.Mount{{onFiler, other}, {other, onFiler}} {
		testenv.Bubble(t, func(t *testing.T) {
			s := &site{during: "drop hang", to: 2 * time.Second}
			h := s.startInPod(t)
			table, ask := append(h.kernel.mounts(), procfs.Mount{Dev: 99, Type: "nfs4", Source: other.Source}), h.asks.call
			h.kernel.mounts = func() []procfs.Mount { return table }
			h.asks.call = func(device string) error {
				switch now := time.Since(s.killed); {
				case device != other.Device:
					return ask(device)
				case from <= now && now < to:
					return ctxtime.Sleep(t.Context(), to-now)
				}
				return nil
			}
			took := s.await(t, h, named(mounts...))
			if took < to+LongCalm {
				t.Errorf("%v: waited %v, want at least %v", mounts, took, to+LongCalm)
			}
		})
	}
}

func TestContainerNeedsALongCalmOnTheJobsOwnMounts(t *testing.T) {
	const outage, fails = 400 * time.Second, -1
	for name, c := range map[string]struct {
		site   *site
		writes fact.Writes
		want   time.Duration
	}{
		"NFS":                 {&site{}, named(onFiler), LongCalm},
		"another file system": {&site{}, named(onSMB), 0},
		"an outage":           {&site{during: "hang", from: time.Minute, to: outage}, named(onFiler), outage + LongCalm},
		"a soft mount":        {&site{during: "soft", to: outage}, named(onFiler), outage + LongCalm},
		"a hidden mount":      {&site{always: "hidden"}, named(onFiler), fails},
		"a reused device":     {&site{}, named(onSMB, fact.NewMount("0:52", onFiler.Source)), fails},
		"a released lockersh": {&site{}, named(fact.NewMount("0:51", "")), fails},
		"an incomplete list":  {&site{}, named(onSMB).With(named()), fails},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			s := c.site
			h := s.startInPod(t)
			err := h.AwaitForNode(t.Context(), c.writes, func(time.Duration) {})
			took := time.Since(s.killed)
			isRight := err == nil && len(s.synced) > 0 && (took-c.want).Abs() <= lookPause
			if c.want == fails {
				isRight = err != nil
			}
			if !isRight {
				t.Errorf("%s: got %v after %v and the syncs %q, want %v", name, err, took, s.synced, c.want)
			}
		})
	}
}
