package health

import (
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestOwnNoticeHidesNoWarningOfTheLeader(t *testing.T) {
	f := Facts{
		ReplaceAfter: time.Minute, Expect: 3,
		Servers:  slices.Repeat([]api.ServerStatus{{Voter: true, Reachable: true}}, 4),
		AtLeader: []api.Problem{{Check: "server", Severity: api.Warning, Text: "server s4 is not reachable"}},
	}
	var got []string
	for _, p := range f.Problems() {
		if p.Check == "server" {
			got = append(got, p.Severity)
		}
	}
	if !slices.Equal(got, []string{api.Warning, api.Notice}) {
		t.Errorf("got %q about servers, want a warning and a notice", got)
	}
}
