package view

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// A query may give a lock's name as raw bytes, or encoded as the API shows it.
func TestSelectFindsPausesOfNamesInAnyEncoding(t *testing.T) {
	for _, name := range []string{"café", "caf\xe9", "caf\uefe9"} {
		table := schema.Table{Pauses: schema.Pauses{
			{Pause: schema.Pause{Scope: schema.ScopePrefix, Name: name}},
			{Pause: schema.Pause{Scope: schema.ScopePrefix, Name: "other"}},
			{Pause: schema.Pause{Scope: schema.ScopeLock, Name: name + "1"}},
			{Pause: schema.Pause{Scope: schema.ScopeLock, Name: name + "2"}},
		}}
		for _, query := range []string{name + "1", transport.ToUTF8(name + "1")} {
			if got := Select(table, query, "").Paused; got == nil || len(got.Pauses) != 2 {
				t.Errorf("lock %q: got %+v, want the pause of its prefix and its own pause", query, got)
			}
		}
	}
}
