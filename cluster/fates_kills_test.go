package cluster

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/herd"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/holdtime"
)

// The faults of this file hit single processes of a job. The rest of the job works on, and must keep the lock. When
// that rest has ended, the next job must start without an operator.

// pinTime is how long lockersh may need to tell the cluster of a pin.
const pinTime = holdtime.PingInterval + time.Second

// A blow is a signal from a user. Its function runs with f.mu.
type blow struct {
	name string
	deal func(*fateJob)
}

var (
	killLockersh = blow{"lockersh is killed", func(j *fateJob) { j.exit(j.wrapper) }}
	killShepherd = blow{"the shepherd is killed", func(j *fateJob) { j.exit(j.shepherd) }}
	killCommand  = blow{"the command is killed", func(j *fateJob) { j.order(herd.Order{Signal: syscall.SIGKILL}) }}
	terminate    = blow{"lockersh gets SIGTERM", func(j *fateJob) {
		if k := j.work.handle; j.wrapper.runs() {
			offer[os.Signal](k.signals, syscall.SIGTERM)
			k.hasLingered = false
			j.order(herd.Order{Cancel: syscall.SIGTERM, Signal: syscall.SIGTERM})
		}
	}}
)

func (f *fates) hit(j *fateJob, b blow) {
	f.locked(func() {
		if j.holds() {
			f.noteLocked(j.lock, "%s: %s", j, b.name)
			j.cutShort = true
			b.deal(j)
		}
	})
}

// startContest starts a holder on a host, and a job that waits for its lock on another host.
func (f *fates) startContest(kind *holderKind, h *fateHost) (j, next *fateJob) {
	j = f.startHolder(kind, h)
	others := slices.DeleteFunc(f.hostsOf(serverHost), func(other *fateHost) bool { return other == h })
	next = f.startTrial(standbyJob, pickOne(f.rng, others))
	time.Sleep(f.within(6*time.Second, 9*time.Second)) // a pidstatd's answer ends only a hold that the leader has known for 5 s
	f.locked(f.judgePins)
	return j, next
}

var standbyJob = &holderKind{name: "standby", failover: true, endless: true, shape: singleShape}

// drawFamily returns a kind of job whose work outlasts its command.
func (f *fates) drawFamily(shapes ...shape) *holderKind {
	return &holderKind{name: "family", endless: true, failover: !f.chance(3), shape: pickOne(f.rng, shapes)}
}

// endRest lets the work of a job end by itself, and waits for the next job.
func (f *fates) endRest(j, next *fateJob) {
	f.locked(func() {
		f.noteLocked(j.lock, "the rest of %s ends", j)
		for _, h := range j.work.habits {
			h.told, h.endAt = true, time.Now()
		}
		j.update()
	})
	f.awaitStart(next, settleTime+f.notice())
}

func (f *fates) awaitStart(j *fateJob, limit time.Duration) {
	f.awaitJobs(limit, fmt.Sprintf("%s does not get the lock", j), func() bool { return !j.waits() })
}

// killOneOf deals one of the blows to a job. The job may have lost its first anchor before, and gets further blows afterwards.
func (f *fates) killOneOf(blows ...blow) {
	defer f.endTrial()
	h := pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	j, next := f.startContest(f.drawFamily(makeShape, trapShape, sudoShape, sudoShape, dockerShape), h)
	if h.kind == agentHost && f.chance(2) {
		h.killNode()
		time.Sleep(f.within(0, 4*time.Second))
		h.startNode()
		time.Sleep(4 * time.Second)
	}
	if !h.hasPidstatd() && f.chance(3) { // with a pidstatd, the move must come within two seconds
		f.hitDuringOutage(j, pickOne(f.rng, blows))
	} else {
		f.hit(j, pickOne(f.rng, blows))
	}
	if h.kind == deskHost && f.chance(2) {
		neighbour := f.startTrial(standbyJob, h) // it reports the death, if the hold still names that process
		time.Sleep(time.Second)
		f.locked(func() {
			if neighbour.waits() {
				neighbour.kill()
			}
		})
	}
	time.Sleep(f.within(4*time.Second, 8*time.Second))
	f.awaitDecoy(j)
	switch f.rng.IntN(5) {
	case 0, 3:
		f.killNamedProcess(j)
		time.Sleep(4 * time.Second)
		f.killNamedProcess(j)
	case 1:
		f.hit(j, terminate)
	case 2:
		f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
		f.isolate(h)
	}
	time.Sleep(f.within(f.term/2, 2*f.term))
	f.repair()
	f.endRest(j, next)
}

// hitDuringOutage deals a blow while no server runs, so that the first requests of the survivor fail.
func (f *fates) hitDuringOutage(j *fateJob, b blow) {
	f.excuse(excuses{leases: true})
	for _, s := range f.hostsOf(serverHost) {
		s.killNode()
	}
	f.hit(j, b)
	time.Sleep(f.within(5*time.Second, 90*time.Second))
	f.repair()
	f.awaitDecoy(j)
}

// awaitDecoy waits until the hold of a job that has lost lockersh or its shepherd names neither of the two.
func (f *fates) awaitDecoy(j *fateJob) {
	f.await(settleTime, func(held map[*fateJob]*fsm.Hold) complaint {
		h, alone := held[j], j.wrapper.lives() != j.shepherd.lives()
		if h != nil && alone && j.holds() && f.processOf(h.Process) != j.decoy {
			return complaint{j.lock, fmt.Sprintf("the hold of %s does not move to a decoy", j)}
		}
		return complaint{}
	})
}

// killNamedProcess is a user who kills the pid that lockctl shows for a hold.
func (f *fates) killNamedProcess(j *fateJob) {
	for _, h := range f.holdsWhere(func(other *fateJob, _ *fsm.Hold) bool { return other == j }) {
		f.hit(j, blow{"the process of the hold is killed", func(j *fateJob) { j.exit(f.processOf(h.Process)) }})
	}
}

func (f *fates) killLockershAlone() { f.killOneOf(killLockersh) }

func (f *fates) killShepherdAlone() { f.killOneOf(killShepherd) }

func (f *fates) cancelJob() { f.killOneOf(terminate, killCommand) }

// killBoth leaves only the anchor that the command's child has inherited.
func (f *fates) killBoth() {
	defer f.endTrial()
	j, next := f.startContest(f.drawFamily(makeShape), pickOne(f.rng, f.hostsOf(agentHost)))
	f.hit(j, blow{"lockersh and the shepherd are killed", func(j *fateJob) {
		j.wrapper.exit()
		j.exit(j.shepherd)
	}})
	time.Sleep(f.within(f.term, 2*f.term))
	f.endRest(j, next)
}

// endDuringCut lets a job without failover end on a desk that is cut off. Only a release can free its lock, so
// lockersh or its shepherd must go on trying.
func (f *fates) endDuringCut() {
	defer f.endTrial()
	h := f.hostsOf(deskHost)[0] // it has no pidstatd
	j, next := f.startContest(&holderKind{name: "plain", endless: true, shape: makeShape}, h)
	f.cutOff(h)
	f.locked(func() {
		j.work.habits[herdtest.Command].endAt, j.work.habits[herdtest.Command+1].endAt = time.Now(), time.Now()
	})
	f.locked(j.update)
	time.Sleep(f.within(0, 4*holder.ReleaseTime))
	f.repair()
	f.awaitStart(next, settleTime)
}

// startDebugger gives a job a process that a pause would harm, before or after its host is cut off. If the cluster
// has confirmed the pin, the job must run on, and keep its lock. Otherwise it must pause.
func (f *fates) startDebugger() {
	defer f.endTrial()
	h := pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	j, next := f.startContest(&holderKind{name: "debugged", failover: true, endless: true, shape: singleShape}, h)
	attach := func(d time.Duration) { // with f.mu
		f.noteLocked(j.lock, "%s starts a program under a debugger for %v", j, d)
		j.work.fork(herdtest.Process{Observed: true}, habit{endAt: time.Now().Add(d)})
		j.update()
	}
	switch f.rng.IntN(3) {
	case 0:
		f.locked(func() { attach(forever) })
		time.Sleep(pinTime)
		f.cutOff(h)
		time.Sleep(f.within(f.term*3/2, 2*f.term))
		f.locked(func() {
			if !j.works() || j.paused() {
				f.failLocked(j.lock, "KILLED: %s is paused, although its pin is confirmed", j)
			}
		})
		return
	case 1: // the pin is confirmed, and then taken back by a renewal whose answer is lost
		f.locked(func() { attach(pinTime + time.Second) })
		time.Sleep(pinTime)
		f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
		f.locked(func() {
			j.work.atUnpin = func() {
				attach(forever)
				f.noteLocked("", "%s is cut off: it can only speak", h)
				for _, other := range f.hosts {
					f.net.CutOneWay(other.name, h.name)
				}
			}
		})
		f.awaitJobs(f.term, fmt.Sprintf("%s stays pinned", j), func() bool { return j.work.atUnpin == nil })
		f.cutOff(h)
		time.Sleep(f.term * 3 / 2) // the next renewal may have pinned the hold again
	case 2:
		f.cutOff(h)
		f.locked(func() { attach(forever) })
		f.awaitStart(next, f.failoverBound())
	}
}
