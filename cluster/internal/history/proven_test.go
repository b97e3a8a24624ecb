package history

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

func TestStatedNameCannotOverwriteTheOutputOfAProvenRun(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		for _, c := range []struct {
			proven bool
			key    uint64
			want   string
		}{
			{true, transport.KeyOfRequest(schema.RequestID{}), "first"},
			{true, transport.KeyOfRequest(schema.RequestID{2}), "first"},
			{true, transport.KeyOfRequest(schema.RequestID{1}), "second"},
			{true, 0, "second"},
			{false, transport.KeyOfRequest(schema.RequestID{2}), "second"},
		} {
			a := command("ann", "a")
			a.ID, a.Proven = schema.RequestID{1}, c.proven
			o := schema.Output{Owner: a.Owner, User: "ann", Locks: a.Locks, Fence: s.do(a).Fence, Path: "/log", Ended: true, Tail: "first"}
			s.do(o)
			s.do(schema.Release{Fence: o.Fence, Exit: schema.Exited(3)})
			o.Key, o.Tail = c.key, "second"
			s.do(o)
			q := Query{Lock: []byte("a"), Fence: o.Fence}
			got, err := s.source().Output(t.Context(), q, func([]string) bool { return true }, func(*Record) error { return nil }, true)
			if err != nil || got.Tail != c.want {
				t.Errorf("%+v: got %q and %v", c, got.Tail, err)
			}
		}
	})
}
