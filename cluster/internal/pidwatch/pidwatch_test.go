package pidwatch

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

const onHost = "/" + ident.HostNamespace

// starts is a host's process table: the start time for each pid. 0 means that /proc hides the process.
type starts map[int32]uint64

// tableHost is the host with such a table.
type tableHost struct {
	liveness.PIDsOnly
	starts starts
}

func (h tableHost) Identify(p pidprobe.Process) (pidprobe.Process, error) {
	start, ok := h.starts[p.PID]
	switch p.Start = start; {
	case !ok:
		return p, pidprobe.ErrDead
	case start == 0:
		return p, pidprobe.ErrUnsure
	}
	return p, nil
}

func (tableHost) Watch(pidprobe.Process) error { return nil }
func (tableHost) Unwatch(pidprobe.Process)     {}
func (tableHost) Close() error                 { return nil }

func (s starts) local(boot string) *Local {
	return NewLocal("n", boot, func(func(pidprobe.Process)) (liveness.Processes, error) { return tableHost{starts: s}, nil })
}

func birthOf(start uint64, tag string) string { return birth.Birth{Start: start, Tag: tag}.String() }

func firstReport(s Source, p transport.Watched) (got Report) {
	s.Watch(p, func(r Report) { got = r })()
	return got
}

func TestNodeSaysEndedOnlyIfCertain(t *testing.T) {
	const host, container = "1" + onHost, "1/77"
	for _, c := range []struct {
		boot  string
		pid   int32
		birth string
		want  transport.ProcessState
	}{
		{host, 7, "", "alive"},
		{host, 9, "", "ended"},
		{host, 7, birthOf(100, birth.Tag(host)), "alive"},
		{host, 7, birthOf(99, birth.Tag(host)), "ended"},
		{host, 8, birthOf(99, birth.Tag(host)), "alive"},
		{host, 9, birthOf(99, birth.Tag(container)), "unknown"},
		{host, 9, "nonsense", "unknown"},
		{container, 7, "", "alive"},
		{container, 9, "", "contained"},
		{container, 9, birthOf(99, birth.Tag(container)), "ended"},
	} {
		l := starts{7: 100, 8: 0}.local(c.boot)
		got := firstReport(l, transport.Watched{PID: c.pid, Birth: c.birth})
		if got.State != c.want || !l.Idle() {
			t.Errorf("%+v: got %+v; idle afterwards: %v", c, got, l.Idle())
		}
	}
}

func TestQuestionsGoToTheRightBoot(t *testing.T) {
	d := NewDirectory(nil, []schema.Tally{{Origin: schema.Origin{Host: "back"}}})
	for line := range strings.Lines(`w1.a.example 1 connected
		w1.a.example 1/77 connected
		twin 2 connected
		twin 3 connected
		w2.a.example 4 connected
		w2.b.example 5 left
		rebooted 6 over
		rebooted 7 connected
		silent 8 over
		silent 9 left
		dead 10 over
		back 11 over
		old 12 long-over
		pod 13 left
		pod 13/77 connected`) {
		f := strings.Fields(line)
		u := hosts.Uptime{Origin: schema.Origin{Host: f[0], Boot: f[1]}, Over: strings.HasSuffix(f[2], "over")}
		if !strings.Contains(u.Boot, "/") {
			u.Boot, u.IP = u.Boot+onHost, "192.0.2."+u.Boot
		}
		var source Source
		switch f[2] {
		case "connected":
			source = unknownReport("asked %s.", f[1])
		case "over":
			u.Since = time.Now()
		}
		d.Add(u, source)
	}
	for question, want := range map[string]string{
		"W1": "asked 1.", "w1.a.example.": "asked 1.", "w1.b.example": "no_node", "192.0.2.3": "asked 3.", "192": "no_node",
		"twin": "several", "twin 2": "asked 2.", "w2": "several", "w2.b.example": "disconnected", "pod": "several",
		"rebooted": "asked 7.", "rebooted 6": "ended", "rebooted 99": "no record", "silent": "lockctl forget silent", "pod 13": "--boot 13",
		"dead": "ended", "back": "disconnected", "old": "disconnected", "old 12": "ended",
	} {
		host, boot, pinned := strings.Cut(question, " ")
		p := Place{host: host}
		if pinned {
			p.tag = birth.Tag(boot + onHost)
		}
		if got := fmt.Sprint(d.Route(p)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", question, got, want)
		}
	}
}

// scripted is a running Dispatcher whose route the test sets.
type scripted struct {
	*testing.T
	dispatcher *Dispatcher
	route      chan Source // always has one value
	reports    chan string
}

func dispatcherScene(t *testing.T, name string, play func(scripted)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := scripted{T: t, route: make(chan Source, 1), reports: make(chan string, 100)}
			s.route <- nil
			s.dispatcher = NewDispatcher(func(Place) Source { source := <-s.route; s.route <- source; return source })
			go s.dispatcher.Run(t.Context(), func() <-chan struct{} { return nil })
			play(s)
		})
	})
}

func (s scripted) watch(pid int32) (stop func()) {
	return s.dispatcher.Watch(transport.Watched{Host: "n", PID: pid}, func(r Report) { s.reports <- fmt.Sprint(pid, " ", r.State) })
}

func (s scripted) use(source Source, want string) {
	s.Helper()
	<-s.route
	s.route <- source
	time.Sleep(time.Minute)
	synctest.Wait()
	var got []string
	for len(s.reports) > 0 {
		got = append(got, <-s.reports)
	}
	if strings.Join(got, ", ") != want {
		s.Fatalf("got %q, want %q", got, want)
	}
}

func TestWatchFollowsItsProcess(t *testing.T) {
	dispatcherScene(t, "the pid is reused while the node restarts", func(s scripted) {
		s.watch(7)
		s.use(starts{7: 100}.local(onHost), "7 alive")
		s.use(nil, "")
		s.use(unknownReport("disconnected"), "7 unknown")
		s.use(starts{7: 200}.local(onHost), "7 ended")
		s.use(unknownReport("disconnected"), "")
	})
	dispatcherScene(t, "a full node gets room", func(s scripted) {
		l := starts{7: 100, 8: 100}.local(onHost)
		l.maxFiles = 1
		stop := s.watch(7)
		s.use(l, "7 alive")
		s.watch(8)
		s.use(l, "8 unknown")
		stop()
		s.use(l, "8 alive")
	})
	dispatcherScene(t, "a host without a node is forgotten", func(s scripted) {
		d := NewDirectory(nil, nil)
		s.watch(7)
		s.use(d.Route(Place{host: "n"}), "7 no_node")
		d.forgotten["n"] = hosts.Uptime{Origin: schema.Origin{Host: "n"}, Over: true, Since: time.Now()}
		s.use(d.Route(Place{host: "n"}), "7 ended")
		s.watch(8)
		s.use(d.Route(Place{host: "n"}), "8 no_node")
	})
}

func TestFullDispatcherRefuses(t *testing.T) {
	r := NewDispatcher(nil)
	for range maxWatches {
		r.Watch(transport.Watched{}, nil)
	}
	got := firstReport(r, transport.Watched{})
	if got != full {
		t.Errorf("got %+v", got)
	}
}

func FuzzClosedChannelLeavesNoWatch(f *testing.F) {
	const start = `{"id":1,"start":{"host":"n","pid":7}}` + "\n"
	f.Add(start + start + `{"id":2}` + "\n" + `{"id":1,"report":{"state":"ended"}}`)
	f.Fuzz(func(t *testing.T, messages string) {
		l := starts{7: 100}.local(onHost)
		c := NewChannel(func([]byte) {}, l)
		for m := range strings.Lines(messages) {
			_ = c.Handle([]byte(m))
		}
		c.Close()
		if !l.Idle() {
			t.Error("a watch is left")
		}
	})
}
