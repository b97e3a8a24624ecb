package evidence

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestScripts runs testdata/*.txt on a real table. Each case starts a cluster without nodes. Its input
// has one line for each thing that happens. A HOST is NAME or NAME/BOOT; the default boot is 1.
//
//	connect HOST, lose HOST     its node comes or goes; all boots of a name are one computer
//	take LOCK HOST [failover]   a request, which waits if it must; failover is 10 s
//	take LOCK HOST direct       the same, but not through the host's node
//	release LOCK
//	speaks HOST VOICE           a holder, a waiter, a tie or the node there answers some server; "none" ends that
//	wait TIME                   with all events of the leader's loops once a second
//	elect                       a new leader
//	forget NAME, forget-silent TIME
//	drain NAME
//	sleepers                    how many boots sleep
//	switch                      from now on, the leader may switch hosts off after 20 s
//
// The output has the leader's commands with their times, and what they did to holds.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s := newScene(t)
			s.play(d.Input)
			return s.out.String()
		})
	})
}

type scene struct {
	t          testing.TB
	table      *fsm.Machine
	leader     *Leader
	start, now time.Time
	out        strings.Builder

	nodes     map[string]hosts.Node // the connected ones, by boot
	numbers   map[string]schema.Incarnation
	links     map[schema.Incarnation]Link
	voices    map[string]hosts.Voice
	tie       TieReport // for all holds
	requests  uint64
	hasSwitch bool
	pidstatd  bool // it answers on all hosts
}

func newScene(t testing.TB) *scene {
	s := &scene{
		t: t, table: fsm.New(), start: time.Unix(1e9, 0), now: time.Unix(1e9, 0),
		nodes: map[string]hosts.Node{}, numbers: map[string]schema.Incarnation{}, links: map[schema.Incarnation]Link{}, voices: map[string]hosts.Voice{},
	}
	s.apply(schema.Ask{}, schema.UseFormat{Format: schema.LatestFormat})
	s.elect()
	return s
}

func (s *scene) say(format string, args ...any) {
	fmt.Fprintf(&s.out, "%3.0fs %s\n", s.now.Sub(s.start).Seconds(), fmt.Sprintf(format, args...))
}

func (s *scene) apply(ask schema.Ask, c schema.Command) schema.Result {
	out := s.table.Apply(schema.Entry{Now: schema.Millis(s.now.Sub(s.start).Milliseconds()), Proposals: []schema.Proposal{{Ask: ask, Command: c}}})
	err := s.table.Check()
	if err != nil || out.Results[0].Code == schema.Refused {
		s.t.Fatalf("%+v: %v %s", c, err, out.Results[0].Reason)
	}
	for _, e := range out.Events {
		if e.Kind == schema.EventReleased || e.Kind == schema.EventWithdrawn {
			s.say("  %s: %s is %v (%v)", e.Locks[0], e.Owner, e.Kind, e.Cause)
		} else if e.Kind == schema.EventGranted && e.Waited {
			s.say("  %s: %s is granted", e.Locks[0], e.Owner)
		}
	}
	return out.Results[0]
}

// step proposes the commands of an event.
func (s *scene) step(e Event) Output {
	out := s.leader.Step(s.now, e)
	for _, c := range slices.Concat(out.Commands, out.Batch) {
		s.say("%s", describe(c))
		s.apply(schema.Ask{}, c)
	}
	return out
}

func describe(c schema.Command) string {
	noted, ok := c.(schema.NoteHosts)
	if !ok {
		return strings.TrimPrefix(fmt.Sprintf("%T %v", c, c), "schema.")
	}
	var list []string
	for _, o := range noted.Drop {
		list = append(list, "drop "+o.Boot)
	}
	for _, r := range noted.Set {
		if _, departed := hosts.UptimeIn(&r); departed {
			list = append(list, r.Boot)
		} else {
			list = append(list, strings.TrimSuffix(fmt.Sprintf("%s is %v: %s", r.Boot, r.State, r.Note), ": "))
		}
	}
	return strings.Join(list, "; ")
}

func (s *scene) elect() {
	view := func(f func(*fsm.View)) { f(&s.table.View) }
	s.leader = New(Config{View: view, NodeGrace: 30 * time.Second, OrderGrace: 2 * time.Second, PowerOffAfter: 20 * time.Second}, s.now)
	s.step(TermBegan{})
	s.step(Links{Nodes: s.links})
}

func originOf(host string) schema.Origin {
	name, boot, ok := strings.Cut(host, "/")
	if !ok {
		boot = "1"
	}
	return schema.Origin{Host: name, Boot: name + "-" + boot}
}

func (s *scene) play(script string) {
	for line := range strings.Lines(script) {
		words := append(strings.Fields(line), "", "", "")
		switch o := originOf(words[1]); words[0] {
		case "connect":
			s.connect(o)
		case "lose":
			delete(s.nodes, o.Boot)
			s.links[s.numbers[o.Boot]] = Link{Heard: s.now}
		case "take":
			s.take(words[1], originOf(words[2]), words[3])
		case "release":
			s.apply(schema.Ask{}, schema.Break{Locks: words[1:2], Now: true})
		case "speaks":
			s.voices[o.Boot] = hosts.Voice(strings.TrimPrefix(words[2], "none"))
		case "wait":
			for range s.duration(words[1]) / time.Second {
				s.second()
			}
		case "elect":
			s.elect()
		case "forget":
			s.forget(Named{Host: words[1]}, api.ForgetRequest{Host: words[1]})
		case "forget-silent":
			d := s.duration(words[1])
			s.forget(LongSilent(d), api.ForgetRequest{SilentFor: d.Milliseconds()})
		case "drain":
			s.apply(schema.Ask{}, schema.Pause{Scope: schema.ScopeHost, Name: words[1]})
		case "sleepers":
			s.say("asleep: %d", len(s.leader.asleep.list))
		case "switch":
			s.hasSwitch = true
		default:
			s.t.Fatalf("unknown line %q", line)
		}
	}
}

func (s *scene) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s *scene) connect(o schema.Origin) {
	if s.numbers[o.Boot] == 0 {
		s.numbers[o.Boot] = s.apply(schema.Ask{}, schema.NodeJoin{Name: o.Boot, Nonce: [16]byte{byte(len(s.numbers) + 1)}}).Node
	}
	s.links[s.numbers[o.Boot]] = Link{Connected: true}
	s.nodes[o.Boot] = hosts.Node{
		Host: o.Host, Place: liveness.Place{Hosts: []string{o.Host}, Boot: o.Boot}, Computer: schema.Computer{System: o.Host, Cards: o.Host}, Since: s.now,
	}
}

func (s *scene) take(lock string, o schema.Origin, how string) {
	a := schema.Acquire{Owner: o.Boot, Locks: []string{lock}, Block: true, Autounlock: true, Process: schema.Process{Host: o.Host, Boot: o.Boot, PID: 7}}
	if how == "failover" {
		a.Failover = 10_000
	}
	if how == "named" {
		a.Call = schema.Call{Name: "job", Digest: 1}
	}
	var ask schema.Ask
	if node := s.numbers[o.Boot]; node != 0 && how != "direct" {
		s.requests++
		ask = schema.Ask{Node: node, Seq: s.requests}
	}
	s.apply(ask, a)
}

func (s *scene) second() {
	s.now = s.now.Add(time.Second)
	s.apply(schema.Ask{}, schema.Tick{})
	s.step(Links{Nodes: s.links})
	var watchers Watchers
	for _, n := range s.nodes {
		watchers = append(watchers, n.Place)
	}
	s.step(watchers)
	s.round()
	if !s.hasSwitch {
		return
	}
	suspect := s.step(PowerCheck{}).Suspect
	if suspect == nil {
		return
	}
	s.inquire(Examine{suspect})
	err := s.step(LastLook{suspect}).Err
	if err == nil {
		s.say("switch %s off", suspect.Host)
		s.step(SwitchedOff{suspect, s.now, s.table.Counts().Fence})
		s.step(AttemptEnds{Suspect: suspect})
	}
}

func (s *scene) round() {
	nodes := slices.Collect(maps.Values(s.nodes))
	for i := range nodes {
		nodes[i].Heard = s.now
	}
	polls := Listened{}
	for _, o := range s.inquire(Roster(nodes)).Origins {
		if s.pidstatd {
			polls[o] = Poll{Since: s.start, Heard: s.now}
		}
	}
	seen := TiesSeen{Holds: s.step(polls).Tied, Reports: map[schema.Fence]TieReport{}}
	for _, h := range seen.Holds {
		seen.Reports[h.Fence] = s.tie
	}
	s.step(seen)
	s.step(RoundEnds{})
}

func (s *scene) inquire(begin Event) *Inquiry {
	heard := ServersHeard{Inquiry: s.step(begin).Inquiry}
	for i, sought := range s.step(HoldersHeard{Inquiry: heard.Inquiry}).Sought {
		if voice := s.voices[sought.Origins[0].Boot]; voice != "" {
			heard.Signs = append(heard.Signs, hosts.Sign{Host: i, Voice: voice})
		}
	}
	s.step(heard)
	return heard.Inquiry
}

// forget is a request that the operator has made five seconds ago.
func (s *scene) forget(begin Event, req api.ForgetRequest) {
	e := Forget{Inquiry: s.inquire(begin), Request: req, By: "op", Asked: s.now.Add(-5 * time.Second), Fence: s.table.Counts().Fence}
	err := s.step(e).Err
	if err != nil {
		s.say("refused: %v", err)
	}
}
