package systest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// ending is a way to abort a group freeze. It has two time limits for the thaw: one for the
// node that the fault hits, and one for the other nodes.
type ending struct {
	name string
	do   func(s *site, freeze *freezeCommands) (struck *farm.Node, heal func(), err error)
	// kills lists the processes that the fault kills. The time limits start when these processes have
	// exited, not at the signal. On a busy machine, they may keep their descriptors open for some time
	// after the signal.
	kills func(freeze *freezeCommands) (pids []int)
	// struck is the time limit for the node that the fault hits, and others is the limit for the other
	// nodes. Both count from the fault. A node without a connection to the leader thaws after
	// orderGrace. The other nodes thaw when the leader notices the fault, which it does at once if a
	// process has exited.
	struck, others time.Duration
}

// series is a sequence of freezes, which the test aborts by cycling through endings.
type series struct {
	env       string
	byDefault int // number of rounds if the environment asks for no series; see byHand
	endings   []ending
}

const (
	// slack is the tolerance on top of each limit.
	slack = time.Second
	// election is the extra time if the fault hits the leader, and the others must elect a new
	// one.
	election = time.Second
	// orderGrace is how long a node stays frozen without a connection to the leader. quietTime
	// is how long a silent node counts as connected.
	orderGrace = 2 * time.Second
	quietTime  = 4 * time.Second
)

var (
	killed = series{"SYSTEST_FREEZES_KILLED", 3, []ending{
		{"lockctl killed", func(_ *site, f *freezeCommands) (*farm.Node, func(), error) {
			return nil, func() {}, f.kill()
		}, (*freezeCommands).lockctls, 0, slack},
		{"node of lockctl killed", func(s *site, f *freezeCommands) (*farm.Node, func(), error) {
			f.by.Kill()
			return f.by, func() { must(s.t, f.by.Start()) }, nil
		}, func(f *freezeCommands) []int { return []int{f.by.PID()} }, slack, slack},
		{"lockerd killed", func(s *site, f *freezeCommands) (*farm.Node, func(), error) {
			n := f.victim
			n.Kill()
			return n, func() { must(s.t, n.Start()) }, nil
		}, func(f *freezeCommands) []int { return []int{f.victim.PID()} }, slack, slack},
	}}
	cutOff = series{"SYSTEST_FREEZES_CUT", 1, []ending{
		{"node cut off", func(s *site, f *freezeCommands) (*farm.Node, func(), error) {
			n := f.victim
			return n, func() { must(s.t, n.Heal()) }, n.Cut()
		}, nil, orderGrace + slack, quietTime + slack},
	}}
	expiring = series{"SYSTEST_FREEZES_WORN", 0, []ending{
		{"deadline", func(_ *site, f *freezeCommands) (*farm.Node, func(), error) {
			time.Sleep(time.Until(f.began.Add(shortFreeze)))
			return nil, func() {}, nil
		}, nil, 0, slack},
		{"lockerd stopped", func(s *site, f *freezeCommands) (*farm.Node, func(), error) {
			n := f.victim
			return n, func() { must(s.t, n.Signal(syscall.SIGCONT)) }, n.Signal(syscall.SIGSTOP)
		}, nil, guardLease + slack, quietTime + slack},
	}}
	allSeries = []series{killed, cutOff, expiring}
)

// byHand returns the number of aborted freezes that the environment asks for. If this number
// is more than 0, the limits apply without the extra time for busy machines.
func byHand() (n int) {
	for _, r := range allSeries {
		n += number(r.env, 0)
	}
	return n
}

const (
	// spare is the extra time in the few default rounds, since the machine may be busy with
	// other tests. It is less than the time after which a freeze ends by itself.
	spare = 10 * time.Second
	// watchOn is how long the test keeps watching the targets after the limit for the thaw. A freeze
	// that was in flight at the fault may still take effect late. The default rounds are an exception:
	// they watch for 2*watchOn, counted from the fault.
	watchOn = 500 * time.Millisecond
)

// shortFreeze is the timeout of freezes that last until their timeout. longFreeze is the
// timeout of freezes that a fault must end.
const (
	shortFreeze = 2 * time.Second
	longFreeze  = 30 * time.Second
)

// abortFreezes freezes file systems and processes of three nodes, aborts the freeze at a random
// moment, and checks that everything thaws in time. The longest stall of the machine itself is
// added to each limit.
func (s *site) abortFreezes() {
	for _, r := range allSeries {
		byDefault := r.byDefault
		if byHand() > 0 {
			byDefault = 0
		}
		s.abortSeries(r, number(r.env, byDefault), byHand() > 0)
	}
}

func (s *site) abortSeries(r series, rounds int, strict bool) {
	if rounds == 0 {
		return
	}
	seed := uint64(time.Now().UnixNano())
	rng := rand.New(rand.NewPCG(seed, 0))
	total := tally{took: map[string][]time.Duration{}, frozen: map[string]int{}, aborted: map[string]int{}}
	for _, e := range r.endings[:min(rounds, len(r.endings))] {
		total.kinds = append(total.kinds, e.name)
	}
	allowed := time.Duration(0)
	if !strict {
		allowed = spare
	}
	for round := range rounds {
		e := r.endings[round%len(r.endings)]
		// Each way to abort a freeze is tried at least once when everything is frozen. Later,
		// a third of the faults come before the freeze is complete.
		early := e.name != "deadline" && round >= len(r.endings) && rng.IntN(3) == 0
		o := s.attempt(e, rng, early)
		for range 4 {
			if early || o.frozen {
				break
			}
			o = s.attempt(e, rng, early) // try again, since the freeze ended before the fault
		}
		total.add(e, o)
		late := o.late(e, allowed)
		for _, f := range late {
			total.late++
			s.t.Errorf("round %d, seed %d: %s, fault on %s (%s leads): %s", round, seed, e.name, o.hit, o.lead, f)
		}
		if o.dying > longFreeze/2 {
			s.t.Errorf("round %d, seed %d: %s on %s: the process ended only %v after SIGKILL; did its own freeze block it?", round, seed, e.name, o.hit, o.dying)
		}
		if len(late) > 0 {
			s.t.Logf("the fault was at %s; a write to a volume that is never frozen took %v at most\n%s",
				o.at.UTC().Format(logTime), o.slow.Round(time.Millisecond), s.logsFrom(o.at.Add(-time.Second)))
		}
		if total.late > 10 {
			break
		}
	}
	for _, k := range slices.Sorted(maps.Keys(total.took)) {
		list := total.took[k]
		slices.Sort(list)
		s.t.Logf("%-50s half thawed within %v, all %d within %v", k, list[len(list)/2].Round(time.Millisecond), len(list), list[len(list)-1].Round(time.Millisecond))
	}
	s.t.Logf("%d freezes aborted (%v), of these when everything was frozen: %v; %d thaws too late; the machine stalled for %v at most, and killed processes ended after %v at most",
		total.done, total.aborted, total.frozen, total.late, total.stall.Round(time.Millisecond), total.dying.Round(time.Millisecond))
	if err := total.err(); err != nil {
		s.t.Error(err)
	}
}

// outcome is the result of one freeze.
type outcome struct {
	frozen    bool   // everything was frozen at the fault
	hit, lead string // names of the node that the fault hit, and of the leader
	thaws     []thaw
	at        time.Time     // time of the fault
	dying     time.Duration // time from SIGKILL to the process's end
	stall     time.Duration // longest stall of the machine
	slow      time.Duration // longest write to a volume that is never frozen
}

// thaw says when something thawed, counted from the fault.
type thaw struct {
	what   string // file system or process
	struck bool   // on the node that the fault hit
	after  time.Duration
}

func (m thaw) label() string {
	if m.struck {
		return m.what + " there"
	}
	return m.what + " elsewhere"
}

// late lists everything that thawed later than allowed.
func (o outcome) late(e ending, allowed time.Duration) (list []string) {
	for _, m := range o.thaws {
		bound := e.others
		if m.struck {
			bound = e.struck
		}
		if o.hit == o.lead {
			bound += election
		}
		if m.after > bound+allowed+o.stall {
			list = append(list, fmt.Sprintf("a %s thawed after %v, want at most %v, plus %v for stalls of the machine", m.label(), m.after, bound+allowed, o.stall))
		}
	}
	return list
}

// tally sums up the outcomes of a series.
type tally struct {
	kinds           []string
	took            map[string][]time.Duration
	aborted, frozen map[string]int // for each ending's name: how many freezes were aborted, and how many of them were complete at the fault
	done, late      int
	stall, dying    time.Duration
}

func (p *tally) add(e ending, o outcome) {
	p.done++
	p.aborted[e.name]++
	if o.frozen {
		p.frozen[e.name]++
	}
	p.stall, p.dying = max(p.stall, o.stall), max(p.dying, o.dying)
	for _, m := range o.thaws {
		p.took[e.name+", "+m.label()] = append(p.took[e.name+", "+m.label()], m.after)
	}
}

// err returns an error if a series has proved too little. For each way to abort a freeze,
// everything must have been frozen at the fault at least once, and a file system and a process
// must have been seen to thaw.
func (p *tally) err() error {
	for _, kind := range p.kinds {
		if p.frozen[kind] == 0 {
			return fmt.Errorf("%s: in no round was everything frozen at the fault", kind)
		}
		for _, what := range []string{"file system", "process"} {
			if len(p.took[kind+", "+what+" there"])+len(p.took[kind+", "+what+" elsewhere"]) == 0 {
				return fmt.Errorf("%s: no %s was seen to thaw after the fault in any round", kind, what)
			}
		}
	}
	return nil
}

// TestSeriesWithoutEvidenceFails: a series must fail if nothing was frozen, or if something
// thawed too late.
func TestSeriesWithoutEvidenceFails(t *testing.T) {
	e := ending{name: "blow", struck: time.Second, others: time.Second}
	whole := []thaw{{"file system", true, 0}, {"process", false, time.Second}}
	for name, c := range map[string]struct {
		outcomes []outcome
		late     int
		want     string
	}{
		"good":         {[]outcome{{frozen: true, hit: "n1", lead: "n2", thaws: whole}}, 0, ""},
		"never_frozen": {[]outcome{{thaws: whole}}, 0, "blow: in no round was everything frozen at the fault"},
		"no_process":   {[]outcome{{frozen: true, thaws: whole[:1]}}, 0, "blow: no process was seen to thaw after the fault in any round"},
		"no_volume":    {[]outcome{{frozen: true, thaws: whole[1:]}}, 0, "blow: no file system was seen to thaw after the fault in any round"},
		"not_once":     {nil, 0, "blow: in no round was everything frozen at the fault"},
		"late":         {[]outcome{{frozen: true, hit: "n1", lead: "n2", thaws: append(whole, thaw{"process", false, 1501 * time.Millisecond}), stall: 500 * time.Millisecond}}, 1, ""},
		"stalled":      {[]outcome{{frozen: true, hit: "n1", lead: "n2", thaws: append(whole, thaw{"process", false, 1499 * time.Millisecond}), stall: 500 * time.Millisecond}}, 0, ""},
		"elected":      {[]outcome{{frozen: true, hit: "n1", lead: "n1", thaws: append(whole, thaw{"process", false, 1999 * time.Millisecond})}}, 0, ""},
	} {
		p := tally{kinds: []string{"blow"}, took: map[string][]time.Duration{}, frozen: map[string]int{}, aborted: map[string]int{}}
		late := 0
		for _, o := range c.outcomes {
			p.add(e, o)
			late += len(o.late(e, 0))
		}
		got := ""
		if err := p.err(); err != nil {
			got = err.Error()
		}
		if got != c.want || late != c.late {
			t.Errorf("%s: got %q and %d late thaws, want %q and %d", name, got, late, c.want, c.late)
		}
	}
}
