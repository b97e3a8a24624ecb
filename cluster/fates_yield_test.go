package cluster

import (
	"fmt"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
)

// Only the faults below use yieldLock.
const (
	yieldLock  = "yield"
	fateMinRun = 3 * time.Second
	// fateSaveTime is longer than the notice, which must not end a job that gives way.
	fateSaveTime = 25 * time.Second
)

var (
	preemptibleJob = &holderKind{name: "preemptible", times: withFailover, minRun: fateMinRun}
	stubbornJob    = &holderKind{name: "stubborn", times: withFailover, minRun: fateMinRun, pins: true}
	urgentJob      = &holderKind{name: "urgent", times: withFailover, priority: 1}
)

// givesWay reports whether a loss is a request to give way that the job has agreed to. It needs f.mu.
func (f *fates) givesWay(j *fateJob, cause error) bool {
	switch word, _, _ := strings.Cut(cause.Error(), " "); {
	case j.minRun == 0:
		return false
	case word == client.CausePreempted:
		return f.excuses.urgent && j.holder.kernel.uptime()-j.grant.Since >= j.minRun*9/10 // clocks drift
	default:
		return word == client.CauseDrained && j.host == f.excuses.vacated
	}
}

// endingTime is how long a lockersh needs after a loss.
func (j *fateJob) endingTime(cause error) time.Duration {
	word, _, _ := strings.Cut(cause.Error(), " ")
	if (client.Loss{Cause: word}).GivesWay() && j.rng.IntN(2) == 0 {
		return fateSaveTime
	}
	return time.Duration(j.rng.IntN(3000)) * time.Millisecond
}

// awaitJobs waits until done is true. That function runs with f.mu.
func (f *fates) awaitJobs(limit time.Duration, what string, done func() bool) {
	f.await(limit, func(map[*fateJob]*fsm.Hold) complaint {
		if done() {
			return complaint{}
		}
		return complaint{yieldLock, what}
	})
}

// startYielder starts a preemptible job on a host with an agent, and a standby that waits on a server.
func (f *fates) startYielder() (holder, standby *fateJob) {
	kind := pickOne(f.rng, []*holderKind{preemptibleJob, stubbornJob})
	holder = f.startJob(kind, yieldLock, pickOne(f.rng, f.hostsOf(agentHost)), nil, f.rng)
	f.awaitJobs(fateTerm, fmt.Sprintf("%s does not begin", holder), holder.holds)
	return holder, f.startJob(preemptibleJob, yieldLock, pickOne(f.rng, f.hostsOf(serverHost)), nil, f.rng)
}

// endYielders leaves yieldLock free for the next fault.
func (f *fates) endYielders() {
	f.repair()
	f.locked(func() {
		for _, j := range f.jobs {
			if j.lock == yieldLock {
				j.kill()
			}
		}
	})
}

// preempt sends an urgent job, while the holder may be out of reach. The urgent job must be the next to work.
func (f *fates) preempt() {
	defer f.endYielders()
	holder, standby := f.startYielder()
	time.Sleep(f.within(0, 2*fateMinRun))
	cut := f.chance(2)
	if cut {
		f.excuse(excuses{urgent: true, silent: []*fateHost{holder.host}, switchOff: holder.host})
		f.isolate(holder.host)
	} else {
		f.excuse(excuses{urgent: true})
	}
	urgent := f.startJob(urgentJob, yieldLock, standby.host, nil, f.rng)
	if cut {
		time.Sleep(f.within(0, 4*fateTerm))
		f.net.Heal()
	}
	f.awaitJobs(fateSaveTime+failoverBound, fmt.Sprintf("%s does not get the lock", urgent), func() bool { return !urgent.waits() })
	f.locked(func() {
		if standby.grant.Fence != 0 && standby.grant.Fence < urgent.grant.Fence {
			f.failLocked(yieldLock, "OVERTAKEN: %s has got the lock before %s", standby, urgent)
		}
	})
}

// vacate is lockctl drain --move. It must cost no job that has not agreed to it.
func (f *fates) vacate() {
	defer f.endYielders()
	holder, standby := f.startYielder()
	h := holder.host
	f.excuse(excuses{vacated: h})
	f.order(fsm.Pause{Scope: fsm.ScopeHost, Name: h.name, By: "operator"})
	f.order(fsm.Vacate{Host: h.name, By: "operator"})
	f.awaitJobs(fateSaveTime+fateTerm, fmt.Sprintf("%s does not take over", standby), func() bool { return !standby.waits() })
	f.order(fsm.Unpause{Scope: fsm.ScopeHost, Name: h.name})
}
