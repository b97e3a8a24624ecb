package locker

import (
	"fmt"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
)

// In TestMovedToManyServers, a stopping server sends the addresses of more servers than the
// list can keep.
func TestMovedToManyServers(t *testing.T) {
	a, b := "a:1751", "b:1751"
	s := servers{seek.NewList([]string{a, b})}
	named := []string{"0.0.0.0:1751", ":1751", "b:1751"}
	for i := range 2 * seek.MaxServers {
		named = append(named, fmt.Sprintf("n%d:1751", i))
	}
	s.moved(endpoint{Name: a}, named)
	got := s.Names()
	if len(got) != seek.MaxServers || got[0] != b || got[1] != "n0:1751" || got[len(got)-1] != a {
		t.Errorf("got %d servers: %v; want %d, first b and n0, and last a", len(got), got, seek.MaxServers)
	}
	if slices.ContainsFunc(got, func(e string) bool { return e == "0.0.0.0:1751" || e == ":1751" }) {
		t.Errorf("%v has an address without a host", got)
	}
}

// If all jobs of a farm checked the servers at the first delay, their handshakes would prolong it.
func TestClientIsPatientWithTheNodeOfItsHost(t *testing.T) {
	l := newLocker(t, Options{}, fakeserver.Start(t, 2, nil))
	for name, patient := range map[string]bool{"localhost:1751": true, "lock1:1751": false} {
		c, err := dial(t.Context(), l.servers.first(), &l.opts)
		if err != nil {
			t.Fatal(err)
		}
		c.at.Name, c.overdue.locker = name, l
		err = c.request((&hold{l: l, Grant: Grant{Locks: []string{"a"}, Fence: 1}}).renewal())
		if pause := c.overdue.pause; err != nil || pause == 0 || (pause >= holdtime.PingTimeout) != patient {
			t.Errorf("%s: got %v, and the first check after %v", name, err, pause)
		}
		c.close()
	}
}
