package simulation

import (
	"slices"
	"time"
)

// The judge does not know the faults. It knows only what they have done to the contact of each job. Everything here
// needs f.mu.

func (f *fates) cut(ways ...[2]string) (heal func()) {
	for _, way := range ways {
		f.cuts[way]++
		f.net.CutOneWay(way[0], way[1])
	}
	return func() {
		for _, way := range ways {
			f.cuts[way]--
			if f.cuts[way] == 0 {
				delete(f.cuts, way)
				f.net.HealOneWay(way[0], way[1])
			}
		}
	}
}

func (f *fates) cutHosts(from, to []*fateHost, andBack bool) (heal func()) {
	var ways [][2]string
	for _, a := range from {
		for _, b := range to {
			if a != b {
				ways = append(ways, [2]string{a.name, b.name})
			}
			if a != b && andBack {
				ways = append(ways, [2]string{b.name, a.name})
			}
		}
	}
	return f.cut(ways...)
}

// brokenLinks counts the other servers with which the host cannot talk.
func (h *fateHost) brokenLinks() (n int) {
	for _, s := range h.hosts[:fateServers] {
		if h.cuts[[2]string{h.name, s.name}]+h.cuts[[2]string{s.name, h.name}] > 0 {
			n++
		}
	}
	return n
}

// A timeline has the ticks at which something was so.
type timeline []time.Time

func (l *timeline) add(isSo bool) {
	if isSo {
		*l = append(*l, time.Now())
	}
}

// between returns for about how long it was so.
func (l timeline) between(from, to time.Time) time.Duration {
	first, _ := slices.BinarySearchFunc(l, from, time.Time.Compare)
	end, _ := slices.BinarySearchFunc(l, to.Add(1), time.Time.Compare)
	return time.Duration(end-first) * tick
}

func (l timeline) since(from time.Time) time.Duration { return l.between(from, time.Now()) }

func (l timeline) inLast(d time.Duration) time.Duration { return l.since(time.Now().Add(-d)) }

// contact is the history of a job or a host.
type contact struct {
	hindered timeline // a message may have been late
	silent   timeline // the cluster may have had no sign of life, not even from the host's node
	cutOff   timeline // the host has certainly reached no server
}

// reconnectTime is how long a client or a node may need to find the leader after a fault.
const reconnectTime = 6 * time.Second

func (f *fates) noteContact() {
	outage, down, restarting := f.leader() == nil, 0, false
	for _, s := range f.hosts[:fateServers] {
		outage = outage || s.diskHangs > 0 || s.brokenLinks() > 0
		restarting = restarting || time.Since(s.nodeKilled) < tick
		if s.node == nil {
			down++
		}
	}
	for _, h := range f.hosts {
		broken := h.brokenLinks()
		silent := outage || broken+down > 1
		hindered := silent || broken > 0 || restarting || time.Since(h.nodeKilled) < tick
		h.hindered.add(hindered || h.node == nil && h.kind != deskHost)
		heard := h.node != nil && !silent
		for _, j := range f.jobs {
			if j.host != h {
				continue
			}
			mute, vouched := j.isMute(), h.node != nil && broken == 0
			j.task.hindered.add(hindered || mute || j.wrapper.stands() || j.shepherd.stands())
			j.task.silent.add(silent || mute && !vouched)
			j.task.cutOff.add(broken == fateServers)
			heard = heard || !hindered && (!mute && j.holds() && hasHold(j) || j.wrapper.childIsTied())
		}
		h.silent.add(!heard)
	}
}

// isMute reports whether the job may have no process that can talk to the cluster.
func (j *fateJob) isMute() bool {
	switch {
	case j.task.delays > 0, j.wrapper.noSockets > 0:
		return true
	case j.beside:
		return !j.shepherd.runs()
	case j.library:
		return !j.wrapper.runs()
	case j.work.tree != nil && j.work.handle == nil, j.work.container.isSilent():
		return true
	case j.wrapper.lives() && j.work.stopStandIn == nil:
		return !j.wrapper.runs()
	}
	return !j.shepherd.runs()
}

// hinderedSince also counts the time that the job needs to recover.
func (j *fateJob) hinderedSince(t time.Time) bool {
	t = t.Add(-reconnectTime)
	return j.task.hindered.since(t) > 0 || j.host.hindered.between(t, j.task.asked) > 0
}

// undisturbed reports whether the job has had a working cluster, and no signal, since it first asked.
func (j *fateJob) undisturbed() bool { return !j.cutShort && !j.hinderedSince(j.task.asked) }
