package history

import (
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestUpgradeForgetsNoOpenFailure(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.m, s.log = fsm.New(), nil
		s.do(schema.UseFormat{Format: schema.FormatResults - 1}, schema.NodeJoin{Name: "n", Nonce: [16]byte{1}})
		s.Skip(s.m, 1)
		finish := func(a schema.Acquire, status uint8) {
			time.Sleep(time.Millisecond)
			s.finish(a, status)
		}
		old := inPool("ann")
		old.Locks = []string{"old"}
		finish(old, 1)
		finish(old, 0)
		time.Sleep(poolFailureAge)
		finish(inPool("ann"), 1)
		for range maxRecent {
			finish(inPool("bob"), 0)
		}
		finish(take("ann", "library"), 1) // the table remembers no run of it
		finish(command("ann", "last"), 1)
		finish(command("ann", "mended"), 1)
		finish(command("ann", "mended"), 0)
		open := func(want ...string) {
			t.Helper()
			p, err := s.indexReader().Jobs(t.Context(), JobQuery{Prefix: true, Failed: true})
			s.must(err)
			var got []string
			for _, j := range p.Jobs {
				for _, f := range j.Open {
					got = append(got, j.Lock+":"+f.Last.User)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got the open failures %q, want %q", got, want)
			}
		}
		open("last:ann", "library:ann", "pool:ann")
		s.do(schema.UseFormat{Format: schema.FormatResults})
		finish(command("bob", "library"), 0)
		open("last:ann", "library:ann", "pool:ann")
		commands, err := s.indexReader().Handover(t.Context())
		s.must(err)
		for _, c := range commands {
			s.do(c)
		}
		time.Sleep(poolFailureAge)
		open("last:ann", "library:ann", "pool:ann")
		finish(take("ann", "library"), 0)
		s.do(schema.Dismiss{Selection: schema.Selection{Lock: "pool", User: "ann"}})
		open("last:ann")
	}, func(c *Config) { c.Age = 96 * time.Hour })
}
