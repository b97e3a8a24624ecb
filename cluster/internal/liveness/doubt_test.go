package liveness

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// hiding is a host whose /proc hides the processes with an odd pid.
type hiding struct{ *container }

func (hiding) Doubt(p pidprobe.Process) error {
	if p.PID%2 == 1 {
		return fs.ErrPermission
	}
	return nil
}

func TestTheTableHasTheDoubtsOfANode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		table, refusals := map[schema.Fence]string{4: "a doubt from before the node's restart"}, 3
		w := New(Config{
			Log: hclog.NewNullLogger(), Node: "n1", Boot: "boot/" + ident.HostNamespace, Context: t.Context(), Run: func(f func()) { go f() },
			Unsure: func(_ context.Context, c schema.Unsure) error {
				mu.Lock()
				defer mu.Unlock()
				if refusals--; refusals >= 0 {
					return errors.New("no leader")
				}
				table[c.Fence] = c.Text
				return nil
			},
		}, "here")
		c := &container{pid: unsure, watched: map[pidprobe.Process]bool{}}
		err := w.Start(nil, func(func(pidprobe.Process), func(error)) (Processes, error) { return hiding{c}, nil })
		if err != nil {
			t.Fatal(err)
		}
		expect := func(when string, doubted ...bool) {
			t.Helper()
			time.Sleep(time.Minute)
			mu.Lock()
			defer mu.Unlock()
			for i, want := range doubted {
				if text := table[schema.Fence(i+1)]; (text != "") != want || want && !strings.HasPrefix(text, "node n1 cannot tell") {
					t.Errorf("%s: hold %d has the doubt %q", when, i+1, text)
				}
			}
		}
		here := func(pid int32) schema.Process { return schema.Process{Host: "here", PID: pid, Start: 3} }
		pod := schema.Process{Host: "pod", PID: 7, Start: 3, Boot: "boot/77"}
		w.Note([]schema.Event{
			{Kind: schema.EventGranted, Fence: 1, Process: pod, Autounlock: true},
			{Kind: schema.EventGranted, Fence: 2, Process: here(9), Autounlock: true}, // it has only just asked
		})
		w.Adopt([]Hold{{Process: here(11), Fence: 3}, {Process: here(12), Fence: 4, Unsure: table[4]}}, nil, nil)
		expect("at first", true, false, true, false)

		mu.Lock()
		delete(table, 1)
		mu.Unlock()
		w.Note([]schema.Event{{Kind: schema.EventRenewed, Fence: 1, Process: pod, Autounlock: true}})
		expect("after a repeated request", true)

		c.mu.Lock()
		c.pid = 100
		c.mu.Unlock()
		expect("after the process was found", false)
	})
}
