package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// Gossip reports the members one by one, so a starting agent may hear of a restored copy first.
func TestStartingAgentPrefersTheOldClusterToACopy(t *testing.T) {
	old := gossip.Member{ID: "old", Addr: "old:1753", Cluster: datadir.NewID()}
	copied := gossip.Member{ID: "copy", Addr: "copy:1753", Cluster: datadir.SuccessorID(old.Cluster, time.Now())}
	for name, tt := range map[string]struct {
		later []gossip.Member
		want  string
	}{
		"the old cluster works":   {[]gossip.Member{copied, old}, old.Cluster},
		"the old cluster is lost": {[]gossip.Member{copied}, copied.Cluster},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				heard := []gossip.Member{copied}
				n := unopened(t, Config{Agent: true, liveServers: func() []gossip.Member { return heard }})
				n.self.stored = &datadir.Identity{}
				n.role.(*agent).learnCluster()
				if servers := n.role.servers(); len(servers) > 0 {
					t.Errorf("the agent connects to %v at once", servers)
				}
				heard = tt.later
				time.Sleep(peerwire.PingInterval)
				n.role.(*agent).learnCluster()
				if got := n.self.clusterID(); got != tt.want {
					t.Errorf("the agent has joined %q, want %q", got, tt.want)
				}
			})
		})
	}
}
