package settle

import (
	"testing"
	"testing/fstest"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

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
			s.killed = time.Now()
			table := s.mounts()
			table[0].Type = "nfs4"
			h := NewHost(t.Context(), Calls{Sync: s.sync, Ask: s.ask})
			h.kernel = kernel{fstest.MapFS{}, func() []procfs.Mount { return table }, s.ping}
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
