package cluster

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// An agent asks the leader for the cluster's format, but that server has restarted, and cannot apply
// its log without a quorum. The agent must not take that for an old cluster, and refuse the request
// or drop one of its terms.
func TestSimulatedOutageIsNotTakenForAnOldFormat(t *testing.T) {
	for name, extras := range map[string]schema.Extras{"failover": {Failover: 10_000}, "notice": {Notice: 10_000}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 3)
				defer s.close()
				leader := s.leader()
				s.configure = simAgent
				n := s.start("agent")
				time.Sleep(5 * time.Second)
				n.role.(*agent).heardFormat.Store(0)
				for _, other := range s.nodes {
					if other != leader && other != n {
						s.net.Isolate(other.self.addr)
					}
				}
				_ = leader.Close(t.Context())
				s.configure = func(*Config) {}
				s.start(leader.Name())
				c, refusal, err := n.fitFormat(t.Context(), schema.Acquire{Owner: "ann", Locks: []string{"a"}, Extras: extras})
				if refusal != nil || err == nil {
					t.Errorf("got %+v, the refusal %v and the error %v; want only an error", c, refusal, err)
				}
			})
		})
	}
}
