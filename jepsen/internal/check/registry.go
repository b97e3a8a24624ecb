package check

import (
	"slices"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Check judges one property of a run.
type Check struct {
	Name string
	// needsData makes the result undecided if the check found nothing to examine.
	needsData bool
	applies   func(s *runData) bool // nil means that the check applies to every run
	judge     func(s *runData) Result
}

// runData is the record of a run, with data that the checks derive from it.
type runData struct {
	Input
	pairs []history.Pair
	audit *audit
}

func newRunData(in Input) *runData {
	a := newAudit(in.Events, in.End.Fence)
	return &runData{Input: in, pairs: addFences(history.Pairs(in.Ops), a), audit: a}
}

// Linearizable is the name of the check that uses porcupine.
const Linearizable = "linearizable (porcupine)"

// Checks are all the checks.
var Checks = []Check{
	{Name: "fences are unique", needsData: true, judge: func(s *runData) Result { return fences(s.pairs) }},
	{Name: "servers tell one story", needsData: true, judge: func(s *runData) Result { return streams(s.Events, s.audit) }},
	{Name: "faults were injected", needsData: true, judge: func(s *runData) Result { return faults(s.Input) }},
	{Name: "fences grow", judge: func(s *runData) Result { return fenceOrder(s.pairs) }},
	{Name: "what was released is over", applies: seesRequests, judge: func(s *runData) Result { return usedAfterRelease(s.pairs) }},
	{Name: "holds exclude each other", applies: hasFixedRoom, judge: func(s *runData) Result { return exclusion(s.Input, s.pairs) }},
	{Name: "no hold is lost", applies: seesRequests, judge: func(s *runData) Result { return losses(s.Input, s.pairs, s.audit) }},
	{Name: "what was told was done", applies: seesRequests, judge: func(s *runData) Result { return acknowledged(s.pairs, s.audit) }},
	{Name: "first come, first served", judge: func(s *runData) Result { return queue(s.Events) }},
	{Name: "replicas agree", judge: func(s *runData) Result { return digests(s.End) }},
	{Name: "nothing is left behind", judge: func(s *runData) Result { return leftovers(s.End) }},
	{Name: "it recovers", judge: func(s *runData) Result { return recovery(s.Input, s.pairs) }},
	{Name: "nobody waits in vain", applies: seesRequests, judge: func(s *runData) Result { return starved(s.Ops, s.pairs, s.audit) }},
	{Name: "nobody is refused", judge: func(s *runData) Result { return refusals(s.Input, s.pairs) }},
	{Name: "no server breaks down", judge: func(s *runData) Result { return processes(s.End) }},
	{Name: "nothing piles up", applies: func(s *runData) bool { return len(s.End.Growth) > 0 }, judge: func(s *runData) Result { return growth(s.End) }},
	{Name: "nothing outlasts its end", applies: func(s *runData) bool { return s.End.Loses }, judge: lateEnds},
	{Name: "the workload did what it is for", needsData: true, applies: func(s *runData) bool { return purpose(s.End.Workload) != nil }, judge: func(s *runData) Result { return purposeMet(s.Input) }},
	{Name: "no element is lost", applies: func(s *runData) bool { return s.End.Workload == "set" || s.End.Workload == "fenced" }, judge: func(s *runData) Result { return set(s.Input, s.pairs) }},
	{Name: "nothing stays frozen", needsData: true, applies: isFreezeRun, judge: func(s *runData) Result { return readFreezes(s).late() }},
	{Name: "nothing thaws early", needsData: true, applies: isFreezeRun, judge: func(s *runData) Result { return readFreezes(s).early() }},
	{Name: "nothing else is frozen", needsData: true, applies: isFreezeRun, judge: func(s *runData) Result { return readFreezes(s).stray() }},
	{Name: "no job runs twice", needsData: true, applies: isOnceRun, judge: func(s *runData) Result { return repeatedRuns(readSchedules(s)) }},
	{Name: "no skip without a run", applies: isOnceRun, judge: func(s *runData) Result { return baselessSkips(readSchedules(s), s.End.Nemesis) }},
	{Name: "each firing has one run", needsData: true, applies: func(s *runData) bool { return isOnceRun(s) && !s.End.Nemesis }, judge: func(s *runData) Result { return firings(readSchedules(s)) }},
	{Name: "no slot is given twice", needsData: true, applies: isPoolsRun, judge: distinctSlots},
	{Name: "no grant exceeds the count", needsData: true, applies: isPoolsRun, judge: countsRespected},
	{Name: "no stopped slot is granted", applies: isPoolsRun, judge: stopsRespected},
	{Name: "one job at a time", needsData: true, applies: isJobsRun, judge: oneJobAtATime},
	{Name: "live hosts stay on", applies: isPowerOffRun, judge: sparedHosts},
	{Name: Linearizable, applies: hasFixedRoom, judge: func(s *runData) Result { return linearizable(s.Input, s.pairs, s.audit) }},
}

// isKnown says whether there is a check of that name.
func isKnown(name string) bool {
	return slices.ContainsFunc(Checks, func(c Check) bool { return c.Name == name })
}

// All runs every check that applies to the run.
func All(in Input) []Result {
	s := newRunData(in)
	var results []Result
	for _, c := range Checks {
		if c.applies != nil && !c.applies(s) {
			continue
		}
		r := c.judge(s)
		r.Check = c.Name
		if c.needsData && r.Looked == 0 && r.Verdict == Pass {
			r.Verdict, r.Problems = Undecided, []string{"the run had nothing to examine"}
		}
		results = append(results, r)
	}
	return results
}
