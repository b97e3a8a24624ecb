//go:build jepsen

package run_test

import (
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// silencesHosts: exactly the named hosts reach no server, and only a power loss changes their boot ids.
func silencesHosts(kind string) faultTest {
	return func(t *testing.T, g *testbed) {
		reaches := func(h *db.JobHost) bool {
			return h.Net.Within(func() error {
				c, err := net.DialTimeout("tcp", g.c.Nodes[0].Client(), 200*time.Millisecond)
				if err != nil {
					return err
				}
				return c.Close()
			}) == nil
		}
		boots := map[*db.JobHost]string{}
		for _, h := range g.c.JobHosts {
			boots[h] = bootID(t, h)
		}
		var named string
		g.inject(t, kind, 1, func(did string) {
			named = did
			for _, h := range g.c.JobHosts {
				if !strings.Contains(did, h.Name) {
					patiently.Until(t, h.Name+" to reach a server", func() bool { return reaches(h) })
				} else if reaches(h) || h.Up() != nil {
					t.Errorf("%s is not cut off", h.Name)
				}
			}
		})
		for h, before := range boots {
			patiently.Until(t, h.Name+" to return", func() bool { return reaches(h) })
			if got, want := bootID(t, h) != before, kind == "hostpower" && named == h.Name; got != want {
				t.Errorf("%s has a new boot id: %v, want %v", h.Name, got, want)
			}
		}
		g.recover(t)
	}
}

func bootID(t *testing.T, h *db.JobHost) string {
	var id []byte
	err := h.Up().Within(func() (err error) {
		id, err = os.ReadFile("/proc/sys/kernel/random/boot_id")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(id)
}
