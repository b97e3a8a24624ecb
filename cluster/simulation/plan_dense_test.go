package simulation

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// denseWord in a focus gives each seed dense faults. Without a focus, half of the seeds have them.
const denseWord = "dense"

// wideFaults hit a whole host or the site. More of them would leave the jobs little time in contact.
var wideFaults = strings.Fields(`cut cut-outward cut-inward cut-link outage hang-filer fill-filer hang-engine hang-disk no-tasks no-restore
	restart-node election servers-down reboot lose-host clone drain replace-server
	no-checkpoint hang-checkpoint close-mounts fail-proc hide-proc cut-rack end-in-doubt troubled-drain drain-farm`)

func narrowFaults(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(wideFaults, name) })
}

// addDenseFaults adds a fault for each job, mostly while another fault lasts. The seed's own choice of faults does not apply.
func (g *generator) addDenseFaults(full fateDeck) {
	usual, sparse := narrowFaults(full.faults), fatePlan{faults: slices.Clone(g.faults)}
	for _, j := range g.jobs {
		name := pickOne(g.rng, usual)
		special := narrowFaults(g.specialFaults(j.lock, full))
		if len(special) > 0 && g.rng.IntN(3) == 0 {
			name = pickOne(g.rng, special)
		}
		other := g.rng.IntN(len(sparse.faults))
		at := max(j.at, sparse.timeOfFault(other)) + between(g.rng, 0, sparse.faults[other].lasts+time.Second)
		g.insertFault(plannedFault{
			lock: j.lock, name: name, moment: anyTime, nth: 1, gap: at, lasts: g.longSpan(g.term + 15*time.Second), dice: g.rng.Uint64N(1000),
		})
	}
}

// timeOfFault is the earliest time at which a fault can strike.
func (p fatePlan) timeOfFault(i int) (at time.Duration) {
	for _, f := range p.faults[:i+1] {
		if f.lock == p.faults[i].lock {
			at += f.gap
		}
	}
	return at
}

// insertFault takes a fault whose gap counts from the start of the plan. The others keep their times.
func (p *fatePlan) insertFault(f plannedFault) {
	for i, next := range p.faults {
		switch {
		case next.lock != f.lock:
		case next.gap > f.gap:
			p.faults[i].gap -= f.gap
			p.faults = slices.Insert(p.faults, i, f)
			return
		default:
			f.gap -= next.gap
		}
	}
	p.faults = append(p.faults, f)
}

func TestDensePlanKeepsTheTimesOfItsOtherFaults(t *testing.T) {
	err := allAmong(fullDeck().faults, wideFaults...)
	if err != nil {
		t.Fatal(err)
	}
	timed := func(p fatePlan) (list []plannedFault) {
		for i, f := range p.faults {
			f.gap = p.timeOfFault(i)
			list = append(list, f)
		}
		return list
	}
	sparse, dense := drawPlan(1, nil), timed(drawPlan(1, []string{denseWord}))
	if len(dense) != len(sparse.faults)+len(sparse.jobs) {
		t.Errorf("%d faults and %d jobs have become %d faults", len(sparse.faults), len(sparse.jobs), len(dense))
	}
	for _, f := range timed(sparse) {
		if !slices.Contains(dense, f) {
			t.Errorf("this fault has moved: %v", f.line())
		}
	}
}
