package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// Holds are the holds that are not known to be well.
type Holds struct {
	Backdrop schema.Table
	Findings []schema.Finding
	Unproven int // see fsm.ReviewTroubles
}

// HoldsOf reviews a table, and delays no grant for long. The parameter now is the replicated time.
func HoldsOf(table func(func(*fsm.View)), now schema.Millis) (h Holds) {
	table(func(m *fsm.View) { h.Backdrop = view.Backdrop(m, now) })
	h.Findings, h.Unproven = fsm.ReviewTroubles(table, now)
	return h
}

// checkHolds only chooses the words for the standings of holds. Everybody sees its messages, and lock rules may hide
// the names of a lock, its owner and its work.
func (f *Facts) checkHolds(p *findings) {
	var urgent, others, stopped, overdue []schema.Finding
	for _, v := range f.Holds.Findings {
		inDoubt := f.Holds.Backdrop.Hosts.Doubt(v.Hold) != nil
		switch s := v.Standing; {
		case inDoubt && (s == schema.StandingSilent || s == schema.StandingOverdue): // see checkHosts
		case s == schema.StandingStopped:
			stopped = append(stopped, v)
		case s == schema.StandingOverdue:
			overdue = append(overdue, v)
		case isUrgent(v):
			urgent = append(urgent, v)
		default:
			others = append(others, v)
		}
	}
	f.addStuck(p, append(urgent, others...))
	if len(stopped) > 0 {
		severity := api.Notice
		if slices.ContainsFunc(stopped, schema.Finding.NeedsPerson) {
			severity = api.Warning
		}
		p.add(severity, "vouched", "lockctl locks marks them; continue such a job, or read its messages: its key may be refused",
			"jobs on %s are stopped or paused, and only their nodes vouch for them (holds: %d)", hostsOf(stopped), len(stopped))
		p.nameHolds(stopped...)
	}
	if len(overdue) > 0 {
		p.add(api.Notice, "stuck", "lockctl jobs names them; the next jobs can take these locks",
			"jobs on %s are past their failover time (holds: %d)", hostsOf(overdue), len(overdue))
		p.nameHolds(overdue...)
	}
	if f.Holds.Unproven > 0 {
		p.add(api.Notice, "unwatched", "take such locks with autounlock, a lease or a time limit; lockctl why says so of each",
			"the cluster cannot tell whether some holders live, so only a long wait would reveal their death (unproven holds: %d)", f.Holds.Unproven)
	}
}

// isUrgent leaves out the rest of a job that was cut short, because it may still do useful work, and then ends by itself.
func isUrgent(v schema.Finding) bool { return v.Wanted && v.Standing != schema.StandingCutShort }

// urgency says how much a stuck hold matters to the cluster.
func urgency(v schema.Finding) (severity, effect string) {
	switch {
	case isUrgent(v):
		return api.Warning, "requests wait"
	case v.Wanted:
		return api.Notice, "requests wait"
	}
	return api.Notice, "the next request would wait"
}

func (f *Facts) addStuck(p *findings, stuck []schema.Finding) {
	for _, v := range stuck[:min(len(stuck), maxListed)] {
		severity, effect := urgency(v)
		h := withoutNames(view.Finding(f.Holds.Backdrop, v))
		p.advise(severity, "stuck", explain.Remedy(api.RemedyFindHold, "lockctl locks shows the name of the lock"),
			"%s for the hold with fence %d: %s", effect, h.Fence, explain.Doubt(h))
		p.nameHolds(v)
	}
	if more := len(stuck) - maxListed; more > 0 {
		severity, effect := urgency(stuck[maxListed])
		p.add(severity, "stuck", "lockctl locks marks them", "%s for %d more stuck holds", effect, more)
		p.nameHolds(stuck[maxListed:]...)
	}
}

// nameHolds adds holds to the latest problem, beside its text. The HTTP port decides who sees them.
func (p *findings) nameHolds(list ...schema.Finding) {
	holds := new(api.ProblemHolds)
	for _, v := range list[:min(len(list), maxListed)] {
		holds.First = append(holds.First, api.ProblemHold{Fence: uint64(v.Hold.Fence), Locks: transport.ListToUTF8(v.Hold.Locks)})
	}
	(*p)[len(*p)-1].Holds = holds
}

// withoutNames leaves advice that names the hold by its fence alone.
func withoutNames(h api.Hold) api.Hold {
	h.Lock, h.PinnedBy = "", explain.NamelessPin(h)
	if h.Stranded {
		h.KeptBy = "work such as a container"
	}
	return h
}

func hostsOf(list []schema.Finding) string {
	hosts := make([]string, len(list))
	for i, v := range list {
		hosts[i] = v.Hold.Process.Host
	}
	slices.Sort(hosts)
	hosts = slices.Compact(hosts)
	for i, name := range hosts {
		hosts[i] = transport.Excerpt(name)
	}
	return listed(hosts)
}
