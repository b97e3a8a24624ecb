package liveness

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// noWatcher notices no deaths. The test reports them itself.
type noWatcher struct{ PIDsOnly }

func (noWatcher) Identify(p pidprobe.Process) (pidprobe.Process, error) { return p, nil }
func (noWatcher) Watch(pidprobe.Process) error                          { return nil }
func (noWatcher) Unwatch(pidprobe.Process)                              {}
func (noWatcher) Close() error                                          { return nil }

// startWithoutWatcher returns the function by which the test reports a death.
func startWithoutWatcher(t *testing.T, w *Watch) (died func(pidprobe.Process)) {
	t.Helper()
	err := w.Start(nil, func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
		died = dead
		return noWatcher{}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return died
}

// TestADeathIsReportedUntilItIsAccepted has the cluster refuse the first reports of a death.
// The report is repeated until the cluster accepts it. A hold with an anchor is reported only
// after the anchor has closed.
func TestADeathIsReportedUntilItIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports []schema.ProcessGone
		refuse := 2
		w := New(Config{
			Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
			Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
			Report: func(_ context.Context, gone schema.ProcessGone) error {
				reports = append(reports, gone)
				if refuse--; refuse >= 0 {
					return errors.New("no leader")
				}
				return nil
			},
		}, "here")
		died := startWithoutWatcher(t, w)
		p := schema.Process{Host: "here", PID: 7, Start: 3}
		granted := func(f schema.Fence, p schema.Process) schema.Event {
			return schema.Event{Kind: schema.EventGranted, Fence: f, Process: p, Autounlock: true}
		}
		w.Note([]schema.Event{granted(1, p), granted(2, p), granted(3, schema.Process{Host: "elsewhere", PID: 7, Start: 3})})
		lift := w.Anchor(2, func() {})
		died(Probed(p))
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(reports) != 3 || !slices.Equal(reports[2].Fences, []schema.Fence{1}) {
			t.Fatalf("got reports %+v, want 3, the last with fence 1", reports)
		}
		lift()
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(reports) != 4 || !slices.Equal(reports[3].Fences, []schema.Fence{2}) {
			t.Errorf("after the anchor has closed: got the new reports %+v, want one, with fence 2", reports[3:])
		}
		if !w.Idle() {
			t.Error("a process is still watched")
		}
	})
}

// container is a host with one process in a container. The test sets the answer of Locate.
type container struct {
	noWatcher
	mu      sync.Mutex
	pid     int32 // the pid on the host that Locate finds; else unsure or gone
	lookups int
	watched map[pidprobe.Process]bool
	ended   map[int32]bool
	died    func(pidprobe.Process)
}

// These values of container.pid make Locate fail.
const (
	unsure = -1
	gone   = -2
)

func (*container) KnowsNamespaces() bool { return true }

func (c *container) Locate(p pidprobe.Process, _ string) (pidprobe.Process, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lookups++
	switch c.pid {
	case unsure:
		return p, pidprobe.ErrUnsure
	case gone:
		return p, pidprobe.ErrDead
	}
	p.PID = c.pid
	return p, nil
}

func (c *container) Watch(p pidprobe.Process) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watched[p] = true
	c.reportDeaths()
	return nil
}

func (c *container) Unwatch(p pidprobe.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.watched, p)
}

func (c *container) reportDeaths() {
	for p := range c.watched {
		if c.ended[p.PID] {
			delete(c.watched, p)
			go c.died(p)
		}
	}
}

// TestAProcessInAContainerIsLookedUpAgain makes the first lookups of a process fail. Its hold and
// its waiter end when it is certain that the process has ended, and not before.
func TestAProcessInAContainerIsLookedUpAgain(t *testing.T) {
	const inner = 7
	type step struct{ ends, finds int32 } // a process of the host ends, and Locate gets a new answer
	for name, test := range map[string]struct {
		steps []step
		freed bool // by the last step
	}{
		"ends before it is found":         {[]step{{0, gone}}, true},
		"ends after it is found":          {[]step{{0, 100}, {100, gone}}, true},
		"stays a zombie":                  {[]step{{0, 100}, {100, 100}}, true},
		"has the same pid on the host":    {[]step{{0, inner}, {inner, gone}}, true},
		"lookups fail again at its end":   {[]step{{0, 100}, {100, unsure}, {0, gone}}, true},
		"is mistaken for another process": {[]step{{0, 200}, {200, 100}, {100, gone}}, true},
		"is never found":                  {[]step{{inner, unsure}}, false},
		"lives on":                        {[]step{{0, 100}, {inner, 100}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &container{pid: unsure, watched: map[pidprobe.Process]bool{}, ended: map[int32]bool{}}
				p := schema.Process{Host: "box", PID: inner, Start: 3, Boot: "boot/1234"}
				freed := 0
				w := New(Config{
					Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
					Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
					Report: func(_ context.Context, report schema.ProcessGone) error {
						c.mu.Lock()
						defer c.mu.Unlock()
						if report.Process != p {
							t.Errorf("got a report about %+v, want %+v", report.Process, p)
						}
						freed += len(report.Fences) + len(report.QueueNumbers)
						return nil
					},
				}, "here")
				w.place.Boot = "boot/" + ident.HostNamespace
				err := w.Start(nil, func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
					c.died = dead
					return c, nil
				})
				if err != nil {
					t.Fatal(err)
				}
				// settle lets a minute pass, and returns with c.mu locked.
				settle := func() {
					time.Sleep(time.Minute)
					synctest.Wait()
					c.mu.Lock()
				}
				w.Note([]schema.Event{
					{Kind: schema.EventGranted, Fence: 1, Process: p, Autounlock: true},
					{Kind: schema.EventQueued, QueueNumber: 2, Process: p, Autounlock: true},
				})
				for i, s := range test.steps {
					settle()
					if freed != 0 {
						t.Errorf("the process was reported dead before step %d", i)
					}
					c.pid, c.ended[s.ends] = s.finds, true
					c.reportDeaths()
					c.mu.Unlock()
				}
				settle()
				if test.freed && freed != 2 || !test.freed && freed != 0 {
					t.Errorf("%d of 2 holds and waiters have ended; should they end? %v", freed, test.freed)
				}
				c.mu.Unlock()

				w.Note([]schema.Event{{Kind: schema.EventReleased, Fence: 1}, {Kind: schema.EventWithdrawn, QueueNumber: 2}})
				settle()
				c.lookups = 0
				c.mu.Unlock()
				settle()
				left := c.lookups + len(c.watched)
				c.mu.Unlock()
				if left != 0 || !w.Idle() {
					t.Error("the process is still watched or looked up after its release")
				}
			})
		})
	}
}

// A hold moves while the report of its former process, and a read of the table, are under way.
func TestMovedHoldKeepsItsWatchAndItsAnchor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := make(chan schema.ProcessGone)
		w := New(Config{
			Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
			Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
			Report:     func(_ context.Context, gone schema.ProcessGone) error { reports <- gone; return nil },
		}, "here")
		if err := w.Start(nil, func(func(pidprobe.Process), func(error)) (Processes, error) { return noWatcher{}, nil }); err != nil {
			t.Fatal(err)
		}
		from, to := schema.Process{Host: "here", PID: 7, Start: 3}, schema.Process{Host: "here", PID: 8, Start: 3}
		w.Note([]schema.Event{{Kind: schema.EventGranted, Fence: 1, Process: from, Autounlock: true}})
		w.died(Probed(from))
		synctest.Wait()
		fences, queueNumbers := w.Known()
		w.Note([]schema.Event{{Kind: schema.EventRenewed, Fence: 1, Process: to, Autounlock: true}})
		lift := w.Anchor(1, func() { t.Error("the anchor was closed") })
		w.Adopt([]Hold{{Process: from, Fence: 1}}, fences, queueNumbers)
		<-reports
		synctest.Wait()
		lift()
		w.died(Probed(to))
		select {
		case <-reports:
		case <-time.After(time.Minute):
			t.Error("the death of the new process is not reported")
		}
	})
}

// The shepherds of two jobs were killed while the node was down. One lockersh still lives, and brings a new anchor.
func TestRestartedNodeWaitsForAnchors(t *testing.T) {
	p := schema.Process{Host: "here", PID: 7, Start: 3}
	var grants []schema.Event
	for _, f := range []schema.Fence{1, 2} {
		grants = append(grants, schema.Event{Kind: schema.EventGranted, Fence: f, Process: p, Autounlock: true})
	}
	for from, learn := range map[string]func(*Watch){
		"table": func(w *Watch) { w.Adopt([]Hold{{Process: p, Fence: 1}, {Process: p, Fence: 2}}, nil, nil) },
		"log":   func(w *Watch) { w.Replaying(grants); w.Note(grants) },
	} {
		synctest.Test(t, func(t *testing.T) {
			var reported []schema.Fence
			w := New(Config{
				Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() }, AnchorWait: 2 * time.Second,
				Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
				Report: func(_ context.Context, gone schema.ProcessGone) error {
					reported = append(reported, gone.Fences...)
					return nil
				},
			}, "here")
			died := startWithoutWatcher(t, w)
			learn(w)
			died(Probed(p))
			time.Sleep(time.Second)
			w.Anchor(2, func() {})
			time.Sleep(time.Minute)
			synctest.Wait()
			if !slices.Equal(reported, []schema.Fence{1}) {
				t.Errorf("holds from the %s: the node has reported %v, want only fence 1", from, reported)
			}
		})
	}
}

// Without an anchor, the node cannot know whether the rest of a job has outlived the process of its hold.
func TestDeathBeforeTheFirstAnchorLeavesTimeForAMove(t *testing.T) {
	p := schema.Process{Host: "here", PID: 7, Start: 3}
	queued := []schema.Event{{Kind: schema.EventQueued, QueueNumber: 4, Process: p, Autounlock: true}}
	grant := func(anchors bool) []schema.Event {
		return []schema.Event{{Kind: schema.EventGranted, Fence: 1, QueueNumber: 4, Process: p, Autounlock: true, Anchors: anchors}}
	}
	adopt := func(w *Watch) { w.Adopt([]Hold{{Process: p, Fence: 1, Anchors: true}}, nil, nil) }
	for name, c := range map[string]struct {
		story   func(w *Watch, die func())
		mayMove bool
	}{
		"no anchor yet":         {func(w *Watch, die func()) { w.Note(grant(true)); die() }, true},
		"a restarted node":      {func(w *Watch, die func()) { adopt(w); die() }, true},
		"the anchor has closed": {func(w *Watch, die func()) { w.Note(grant(true)); w.Anchor(1, func() {})(); adopt(w); die() }, false},
		"the anchor came first": {func(w *Watch, die func()) { lift := w.Anchor(1, func() {}); w.Note(grant(true)); lift(); die() }, false},
		"a library":             {func(w *Watch, die func()) { w.Note(grant(false)); die() }, false},
		"a late grant":          {func(w *Watch, die func()) { w.Note(queued); die(); w.Note(grant(true)) }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var w *Watch
			var reports []schema.ProcessGone
			w = New(Config{
				Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
				Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
				Report: func(_ context.Context, gone schema.ProcessGone) error {
					time.Sleep(time.Second)
					if len(gone.Fences) > 0 {
						reports = append(w.Pending(), gone) // gossip must say the same
					}
					return nil
				},
			}, "here")
			died := startWithoutWatcher(t, w)
			c.story(w, func() { died(Probed(p)) })
			time.Sleep(time.Minute)
			synctest.Wait()
			if len(reports) != 2 || reports[0].Unwatched != c.mayMove || reports[1].Unwatched != c.mayMove {
				t.Errorf("%s: got the reports %+v; want two, with Unwatched = %v", name, reports, c.mayMove)
			}
		})
	}
}
