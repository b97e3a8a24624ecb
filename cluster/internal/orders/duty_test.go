package orders

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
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
			want schema.ThawCause
			text string
		}{
			{fakeFreeze{cause: "asked"}, schema.ThawAsked, ""},
			{fakeFreeze{cause: "deadline"}, schema.ThawDeadline, "because"},
			{fakeFreeze{cause: "quorum"}, schema.ThawQuorum, "because"},
			{fakeFreeze{cause: "guard"}, schema.ThawGuard, "because"},
			{fakeFreeze{cause: "failed"}, schema.ThawGuard, "because"},
			// The requested thaw was only slow.
			{fakeFreeze{cause: "asked", failures: 2}, schema.ThawAsked, ""},
			// Some targets may have thawed before the request.
			{fakeFreeze{cause: "failed", failures: 2}, schema.ThawGuard, "because"},
			{fakeFreeze{cause: "guard", failures: 2}, schema.ThawGuard, "because"},
			{fakeFreeze{cause: "deadline", failures: 2}, schema.ThawDeadline, "because"},
			{fakeFreeze{cause: "quorum", failures: 2}, schema.ThawQuorum, "because"},
			{fakeFreeze{cause: "local", failures: 2}, schema.ThawLocal, "because"},
		} {
			d := newDuty(s, &schema.Order{ID: 99}, 1)
			s.mu.Lock()
			d.end(schema.ThawAsked)
			s.mu.Unlock()
			c.end.done = make(chan struct{})
			d.thaw(&c.end)
			if r := d.latest; r.State != schema.PartThawed || r.Cause != c.want || r.Text != c.text {
				t.Errorf("cause %s: got report %+v, want %v, %q", c.end.cause, r, c.want, c.text)
			}
		}
	})
}
