package orders

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm"
)

// fakeFreeze is a freeze that ends when Thaw succeeds. To imitate a freeze that had ended by
// itself before the call of Thaw, give a cause other than "asked".
type fakeFreeze struct {
	cause    string
	failures int // how many calls of Thaw fail before one succeeds
	done     chan struct{}
}

func (e *fakeFreeze) Freeze(context.Context) (string, error) { return "", nil }
func (e *fakeFreeze) Renew()                                 {}
func (e *fakeFreeze) Done() <-chan struct{}                  { return e.done }
func (e *fakeFreeze) Err() error                             { return errors.New("because") }
func (e *fakeFreeze) Cause() string                          { return e.cause }

func (e *fakeFreeze) Thaw() error {
	if e.failures > 0 {
		e.failures--
		return errors.New("thaw fails on purpose")
	}
	close(e.done)
	return nil
}

// TestNodeReportsWhyItThawed tells a node to thaw. In some cases the freeze has already ended
// by itself. The node must report the real cause.
func TestNodeReportsWhyItThawed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{Log: hclog.NewNullLogger(), Context: t.Context(), Locks: func(string) *TaskLocks { return nil }})
		for _, c := range []struct {
			end  fakeFreeze
			want fsm.ThawCause
			text string
		}{
			{fakeFreeze{cause: "asked"}, fsm.ThawAsked, ""},
			{fakeFreeze{cause: "deadline"}, fsm.ThawDeadline, "because"},
			{fakeFreeze{cause: "quorum"}, fsm.ThawQuorum, "because"},
			{fakeFreeze{cause: "guard"}, fsm.ThawGuard, "because"},
			{fakeFreeze{cause: "failed"}, fsm.ThawGuard, "because"},
			// The requested thaw was only slow.
			{fakeFreeze{cause: "asked", failures: 2}, fsm.ThawAsked, ""},
			// Some targets may have thawed before the request.
			{fakeFreeze{cause: "failed", failures: 2}, fsm.ThawGuard, "because"},
			{fakeFreeze{cause: "guard", failures: 2}, fsm.ThawGuard, "because"},
			{fakeFreeze{cause: "deadline", failures: 2}, fsm.ThawDeadline, "because"},
			{fakeFreeze{cause: "quorum", failures: 2}, fsm.ThawQuorum, "because"},
			{fakeFreeze{cause: "local", failures: 2}, fsm.ThawLocal, "because"},
		} {
			d := newDuty(s, &fsm.Order{ID: 99}, 1)
			s.mu.Lock()
			d.end(fsm.ThawAsked)
			s.mu.Unlock()
			c.end.done = make(chan struct{})
			d.thaw(&c.end)
			if r := d.latest; r.State != fsm.PartThawed || r.Cause != c.want || r.Text != c.text {
				t.Errorf("cause %s: got report %+v, want %v, %q", c.end.cause, r, c.want, c.text)
			}
		}
	})
}
