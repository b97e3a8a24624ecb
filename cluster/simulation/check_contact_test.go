package simulation

import (
	"cmp"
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
		if h.isCutFrom(s) {
			n++
		}
	}
	return n
}

func (h *fateHost) isCutFrom(other *fateHost) bool {
	return len(h.cuts) > 0 && h.cuts[[2]string{h.name, other.name}]+h.cuts[[2]string{other.name, h.name}] > 0
}

// contact is the history of a job.
type contact struct {
	unreachable timeline // its way to the leader was broken
	stood       timeline // its lockersh, its shepherd or its program was stopped
	hindered    timeline // a message may have been late, for any cause
	silent      timeline // it was hindered, and the node of its host could not vouch for it
	doubted     timeline // its node could not identify the process of its hold
	cutOff      timeline // its host has certainly reached no server

	arrived time.Time // when the table has first had its request
}

// hostContact is the history of a host.
type hostContact struct {
	away     timeline // its node was down, or cut off from the leader, or its disk hung
	hindered timeline // it was away, or the cluster had an outage
	anyCut   timeline // its way to some server was cut
	silent   timeline // the cluster may have had no sign of life from it
	drained  timeline

	silentIn map[string]*timeline // like silent, for each pid namespace of a host without a node
}

// hostSilence is about the job's line in lockctl hosts. Without a node, each container has a line of its own.
func (j *fateJob) hostSilence() *timeline {
	return cmp.Or(j.host.silentIn[j.namespace()], &j.host.silent)
}

func (h *fateHost) noteSilentNamespaces() {
	if h.silentIn == nil {
		h.silentIn = map[string]*timeline{}
	}
	heard := map[string]bool{}
	for _, j := range h.jobs {
		if j.host != h {
			continue
		}
		name := j.namespace()
		heard[name] = heard[name] || j.isHeard()
		if h.silentIn[name] == nil {
			h.silentIn[name] = &timeline{periods: []period{{h.epoch, time.Now()}}, isSo: true}
		}
	}
	for name, l := range h.silentIn {
		l.add(!heard[name])
	}
}

// A way is a job's connection to a node, from the beginning of its dial.
type way struct {
	from   *fateProcess
	to     *fateHost
	closed bool
}

// openWay notes a dial. A cut delays the dial for less than a tick, so noteContact could miss that.
func (j *fateJob) openWay(from *fateProcess, to *fateHost) *way {
	w := &way{from: from, to: to}
	j.task.ways = append(j.task.ways, w)
	recovers := to.node != nil && to.away.affects(time.Now(), time.Now())
	if j.host.isCutFrom(to) || recovers {
		j.task.unreachable.add(true)
		j.task.hindered.add(true)
		j.task.silent.add(true)
	}
	return w
}

// hasBrokenWay reports whether one of the nodes that the job uses is out of its reach, or out of the leader's.
func (j *fateJob) hasBrokenWay() bool {
	t, h := j.task, j.host
	t.ways = slices.DeleteFunc(t.ways, func(w *way) bool { return w.closed || w.from.dead })
	if h.node != nil && h.away.isSo || h.brokenLinks() == fateServers {
		return true
	}
	return slices.ContainsFunc(t.ways, func(w *way) bool { return h.isCutFrom(w.to) || w.to.away.isSo })
}

// isAway accepts a nil leader.
func (h *fateHost) isAway(leader *fateHost) bool {
	isCut := leader != nil && h.isCutFrom(leader)
	isDown := h.node == nil || time.Since(h.nodeKilled) < tick
	hasTrouble := isDown || isCut || h.diskHangs > 0 || h.joins
	return h.kind != deskHost && hasTrouble
}

// hasOutage reports whether the cluster may be unable to commit. Raft takes its time to find a follower that has returned.
func (f *fates) hasOutage(leader *fateHost) bool {
	if leader == nil || leader.away.isSo || leader.node.LeadingTerm() != f.lastTerm {
		return true
	}
	now := time.Now()
	return !slices.ContainsFunc(f.hosts[:fateServers], func(s *fateHost) bool {
		isKnown := !s.away.affects(now, now) || now.Sub(f.committed) < time.Second
		return s != leader && !s.away.isSo && isKnown
	})
}

func (f *fates) noteContact() {
	leader := f.leader()
	for _, h := range f.hosts {
		h.away.add(h.isAway(leader))
	}
	outage := f.hasOutage(leader)
	f.outage.add(outage)
	if leader != nil {
		f.lastTerm = leader.node.LeadingTerm()
	}
	for _, h := range f.hosts {
		h.hindered.add(outage || h.away.isSo)
		h.anyCut.add(h.brokenLinks() > 0)
		vouches := h.kind != deskHost && !h.hindered.isSo
		heard := vouches
		for _, j := range f.jobs {
			if j.host == h {
				j.task.doubted.add(j.observation() != seenClearly)
				j.noteContact(outage, vouches && !j.task.doubted.isSo)
				heard = heard || j.isHeard()
			}
		}
		h.silent.add(!heard)
		if h.kind == deskHost {
			h.noteSilentNamespaces()
		}
	}
}

func (j *fateJob) noteContact(outage, nodeVouches bool) {
	t := j.task
	t.unreachable.add(j.hasBrokenWay() || outage || t.delays > 0 || j.wrapper.noSockets > 0)
	t.stood.add(j.wrapper.stands() || j.shepherd.stands())
	t.hindered.add(t.unreachable.isSo || t.stood.isSo || j.isMute())
	t.silent.add((t.unreachable.isSo || j.isMute()) && !nodeVouches)
	t.cutOff.add(j.host.brokenLinks() == fateServers)
	j.work.troubled.add(j.engineTrouble())
}

// isHeard reports whether the job shows the cluster that its host lives.
func (j *fateJob) isHeard() bool {
	pings := j.holds() && hasHold(j) && !j.isMute() && !j.has("for")
	return !j.task.unreachable.isSo && pings || j.wrapper.childIsTied()
}

// isMute reports whether the job may have no process that can talk to the cluster.
func (j *fateJob) isMute() bool {
	switch {
	case j.task.delays > 0, j.wrapper.noSockets > 0:
		return true
	case j.reserves():
		return j.holds() || !j.wrapper.runs()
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
	return j.task.hindered.affects(t, time.Now())
}

// undisturbed reports whether the job has had a working cluster, and no signal, since it first asked.
func (j *fateJob) undisturbed() bool { return !j.cutShort && !j.hinderedSince(j.task.asked) }

// inheritContact lets a new job begin with the recent past of its host, whose node may still be recovering.
func (j *fateJob) inheritContact() {
	for _, l := range []*timeline{&j.task.unreachable, &j.task.hindered, &j.task.silent} {
		*l = timeline{periods: slices.Clone(j.host.hindered.periods)}
	}
}
