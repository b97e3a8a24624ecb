package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// excuses says what the present fault may cost. It lasts until all is calm again.
type excuses struct {
	silent    []*fateHost // their jobs may lose locks that end by silence
	leases    bool        // all leases may run out
	broken    *fateJob
	switchOff *fateHost
	urgent    bool // preemptible jobs may give way
	vacated   *fateHost

	// A request that begins near the end of an outage cannot know of that outage. It leaves holders
	// only a few seconds. So a fault that keeps them away for longer lets some hosts start no jobs.
	mustNotStart []*fateHost
}

func (f *fates) excuse(e excuses) { f.locked(func() { f.excuses = e }) }

// judgeWork checks that no two jobs work under one lock. It is called whenever a job may begin to work.
// Like judgeLoss, it needs f.mu.
func (f *fates) judgeWork(j *fateJob) {
	if !j.works() || j.writtenOff {
		return
	}
	for _, other := range f.jobs {
		if other != j && other.lock == j.lock && other.works() && !other.writtenOff && j.excludes(other) {
			f.failLocked(j.lock, "TWO JOBS: %s works beside %s", j, other)
		}
	}
}

func (j *fateJob) root() *fateJob {
	if j.parent != nil {
		return j.parent
	}
	return j
}

func (j *fateJob) isPart() bool { return j.parent != nil && j.take > 0 }

func (j *fateJob) excludes(other *fateJob) bool {
	return j.root() != other.root() || j.isPart() && other.isPart() && slices.Equal(j.grant.Slots, other.grant.Slots)
}

// judgeLoss checks that somebody has asked for the end of a job, or that the job has agreed to it.
func (f *fates) judgeLoss(j *fateJob, cause error) {
	f.noteLocked(j.lock, "%s has lost its lock: %v", j, cause)
	if j.alive() && !f.mayLose(j) && !f.givesWay(j, cause) && (j.parent == nil || !j.parent.ended && !f.mayLose(j.parent)) {
		f.failLocked(j.lock, "KILLED: %s has lost its lock without need: %v", j, cause)
	}
}

func (f *fates) mayLose(j *fateJob) bool {
	e := &f.excuses
	return j == e.broken || j.writtenOff || j.times.Lease > 0 && e.leases || j.endsBySilence() && slices.Contains(e.silent, j.host)
}

// A complaint says what is wrong with a lock. The zero value means that all is well.
type complaint struct{ lock, text string }

// await looks once a second, and fails if complaints go on for longer than limit. The function look gets
// the holds in the leader's table, and runs with f.mu.
func (f *fates) await(limit time.Duration, look func(held map[*fateJob]*fsm.Hold) complaint) {
	for end := time.Now().Add(limit); ; time.Sleep(time.Second) {
		c, held := complaint{text: "no server leads"}, f.holdsInTable()
		records := f.hostsInTable()
		f.locked(func() {
			if held != nil {
				c = look(held)
			}
			if c.text != "" && time.Now().After(end) {
				for j, h := range held {
					if j.lock == c.lock {
						f.noteLocked(c.lock, "%s holds fence %d: alive %v, %v, pinned %v", j, h.Fence, j.alive(), h.Contact, h.Pin.Pinned)
					}
				}
				for _, r := range records {
					f.noteLocked(c.lock, "the table says of %s: %v %s", r.Host, r.State, r.Note)
				}
				f.failLocked(c.lock, "STUCK for %v: %s", limit, c.text)
			}
			if f.failed {
				c = complaint{}
			}
		})
		if c.text == "" {
			return
		}
	}
}

func (f *fates) hostsInTable() (records fsm.Hosts) {
	_, leader := f.leading()
	if leader != nil {
		leader.server.replica.View(func(m *fsm.Machine) { records = m.Hosts() })
	}
	return records
}

// holdsInTable returns nil if no server leads.
func (f *fates) holdsInTable() map[*fateJob]*fsm.Hold {
	_, leader := f.leading()
	if leader == nil {
		return nil
	}
	var holds []*fsm.Hold
	var broken error
	leader.server.replica.View(func(m *fsm.Machine) { holds, broken = m.Snapshot().Holds(), m.Check() })
	held := make(map[*fateJob]*fsm.Hold)
	f.locked(func() {
		if broken != nil {
			f.failLocked("", "the table is inconsistent: %v", broken)
		}
		for _, h := range holds {
			for _, j := range f.jobs {
				if h.Process.PID == j.holder.pid && h.Process.Boot == j.holder.kernel.boot.String() {
					held[j] = h
				}
			}
		}
	})
	return held
}

// stuckWaiter complains of a job that waits although no job has a right to its lock. It leaves out the
// waiters on a silent host.
func (f *fates) stuckWaiter(held map[*fateJob]*fsm.Hold, silent *fateHost, hasRight func(*fateJob) bool) complaint {
	for _, w := range f.jobs {
		if !w.waits() || w.host == silent || w.parent != nil && w.parent.host == silent {
			continue
		}
		obstacles, enough := 0, 1
		if w.isPart() {
			enough = fateSlots
		}
		for j := range held {
			if j != w && j.lock == w.lock && (w.parent == nil || j.parent == w.parent) && hasRight(j) {
				obstacles++
			}
		}
		if obstacles < enough {
			return complaint{w.lock, fmt.Sprintf("%s waits, but no job has a right to its lock", w)}
		}
	}
	return complaint{}
}

// awaitMoves waits until the locks of a silent host have moved to their waiters, unless stays excuses that.
func (f *fates) awaitMoves(limit time.Duration, silent *fateHost, stays func(*fateJob) bool) {
	f.await(limit, func(held map[*fateJob]*fsm.Hold) complaint {
		return f.stuckWaiter(held, silent, func(j *fateJob) bool {
			if j.host == silent {
				return stays(j)
			}
			return j.holds()
		})
	})
}

// awaitCalm waits until the last fault has no effects left. Each job then works, or waits for one that works.
func (f *fates) awaitCalm() {
	time.Sleep(fateTerm / 2)
	f.breakUnwitnessed()
	f.await(time.Minute, func(held map[*fateJob]*fsm.Hold) complaint {
		for _, h := range f.hosts {
			if h.node != nil && h.node.pending.Leaderless() > 0 {
				return complaint{text: fmt.Sprintf("%s has no leader", h)}
			}
		}
		for _, j := range f.jobs {
			switch h := held[j]; {
			case !j.holds():
			case h == nil || h.Ending != nil:
				return complaint{j.lock, fmt.Sprintf("%s has not noticed the loss of its lock", j)}
			case !j.works() || h.Contact != fsm.ContactFresh:
				return complaint{j.lock, fmt.Sprintf("%s stays paused or late", j)}
			}
		}
		return f.stuckWaiter(held, nil, (*fateJob).holds)
	})
}
