package pidwatch

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// echo is a node that says which process it is asked about.
type echo struct{}

func (echo) Watch(p transport.Watched, tell func(Report)) func() {
	born := birth.Parse(p.Birth)
	return unknownReport("asked for %d in %q.", born.Start, born.Container).Watch(p, tell)
}

func TestAPidOfAContainerIsNotTakenForTheHosts(t *testing.T) {
	claims := map[schema.Origin][]int32{
		{Host: "w1", Boot: "1" + onHost}: {6}, {Host: "w1", Boot: "1/77"}: {7, 8}, {Host: "w1", Boot: "1/78"}: {8},
		{Host: "pod", Boot: "1/79"}: {7}, {Host: "lone", Boot: "9/77"}: {7},
		{Host: "w2", Boot: "2/77"}: {7}, {Host: "w2", Boot: "2" + onHost}: {8},
	}
	var tallies []schema.Tally
	for o := range claims {
		tallies = append(tallies, schema.Tally{Origin: o})
	}
	d := NewDirectory(nil, tallies)
	d.Processes = func(o schema.Origin) (list []schema.Process) {
		for _, pid := range claims[o] {
			list = append(list, schema.Process{Host: o.Host, Boot: o.Boot, PID: pid, Start: 5})
		}
		return list
	}
	d.Add(hosts.Uptime{Origin: schema.Origin{Host: "w1", Boot: "1" + onHost}}, echo{})
	d.Add(hosts.Uptime{Origin: schema.Origin{Host: "w2", Boot: "2/77"}}, echo{})
	for _, c := range []struct {
		host     string
		pid      int32
		want     string
		pidstatd bool // the client may still ask the host's pidstatd
	}{
		{"w1", 6, `0 in ""`, true},
		{"w1", 9, `0 in ""`, true},
		{"w1", 7, `5 in "77"`, false},
		{"w1", 8, "several", false},
		{"pod", 7, `5 in "79"`, true},
		{"pod", 8, "no_node", true},
		{"lone", 7, "no_node", true},
		{"w2", 7, `0 in ""`, true},
		{"w2", 8, "runs in a container", true},
	} {
		got := firstReport(d.Route(Place{host: c.host, pid: c.pid}), transport.Watched{Host: c.host, PID: c.pid})
		if !strings.Contains(fmt.Sprint(got), c.want) || (got.Birth == "") != c.pidstatd {
			t.Errorf("%+v: got %+v", c, got)
		}
	}

	l := starts{7: 100}.local("2/77")
	l.HostsName = "w2.example"
	if got := firstReport(l, transport.Watched{Host: "w2", PID: 7}); got.State != transport.ProcessUnknown {
		t.Errorf("a node in a container answers for its host: %+v", got)
	}
}

// aged is a host on which all processes have started at one time.
type aged struct {
	tableHost
	began time.Time
}

func (a aged) YoungerThan(_ pidprobe.Process, d time.Duration) bool { return time.Since(a.began) < d }

func TestALaterProcessIsNotTheOneThatWasAskedAbout(t *testing.T) {
	node := func(began time.Time) Source {
		return NewLocal("n", onHost, func(func(pidprobe.Process)) (liveness.Processes, error) {
			return aged{tableHost{starts: starts{7: 100}}, began}, nil
		})
	}
	for want, offset := range map[string]time.Duration{"7 alive": -time.Second, "7 ended": time.Second} {
		dispatcherScene(t, want, func(s scripted) {
			asked := time.Now()
			s.watch(7)
			s.use(unknownReport("disconnected"), "7 unknown")
			s.use(node(asked.Add(offset)), want)
		})
	}
}
