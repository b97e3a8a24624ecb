package cluster

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestSimulatedEmptyServerShowsTheFindingsOfItsCluster(t *testing.T) {
	testenv.Slow(t)
	inAutoscaledLAN(t, 0, func(t *testing.T, a *autoscaled) {
		a.killOldest()
		cfg := a.configs[a.down[0].cfg.DataDir]
		cfg.DataDir, cfg.Join = t.TempDir(), a.up[1].cfg.Join
		empty := a.launch(cfg)
		check := func(want string) {
			t.Helper()
			time.Sleep(15 * time.Second)
			s, err := empty.Report(t.Context(), false)
			nodetest.Must(t, err)
			said, voters := fmt.Sprint(s.Problems), 0
			for _, v := range s.Servers {
				if v.Voter {
					voters++
				}
			}
			if s.Ready || voters != 3 || !strings.Contains(said, want) || strings.Contains(said, "empty") || strings.Contains(said, "does not exist") {
				t.Errorf("got %+v; want three voters, %q, and no advice to empty a server", s, want)
			}
		}
		check("the leader reports: s1 has come back without its data: run lockctl remove " + a.down[0].self.id)
		a.killOldest()
		check("1 of 3 servers with a vote")
	})
}
