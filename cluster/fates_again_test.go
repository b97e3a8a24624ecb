package cluster

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

// The faults of this file make a job need several attempts, or several hosts.

// A fateTask is the work that the attempts of a lockersh have in common, and so do the jobs of one schedule.
type fateTask struct {
	runs      []*fateJob
	cancelled bool // lockersh has got SIGTERM
}

// isFinished needs f.mu.
func (t *fateTask) isFinished() bool {
	return slices.ContainsFunc(t.runs, func(j *fateJob) bool { return j.finished })
}

// A shortage says at which step after its grant a job finds no tasks. A new attempt finds none at all.
type shortage int

const (
	noShortage shortage = iota
	shortAtWake
	shortAtStart
)

var errNoTasks = errors.New("the limit of tasks is reached")

func shortOfTasks() *keep.Failure {
	return &keep.Failure{Status: holder.StatusNoTasks, Err: errNoTasks, ShortOfTasks: true}
}

var briefJob = &holderKind{name: "brief", failover: true, brief: true, shape: singleShape}

// endWith lets all processes of the job end by themselves, the command with this status.
func (j *fateJob) endWith(status int) {
	j.act(fmt.Sprint("ends with ", status), func() {
		for _, h := range j.work.habits {
			h.told, h.status, h.endAt = false, status, time.Now()
		}
		j.update()
	})
}

// starveQueue queues jobs on a host whose tasks run out before their grants. A job of another host must get past them.
func (f *fates) starveQueue(outsider *holderKind, kinds ...*holderKind) (queue []*fateJob) {
	h, server := pickOne(f.rng, f.hostsOf(agentHost, deskHost)), pickOne(f.rng, f.hostsOf(serverHost))
	first := f.startHolder(standbyJob, server)
	for _, kind := range kinds {
		queue = append(queue, f.startTrial(kind, h))
		time.Sleep(f.within(500*time.Millisecond, time.Second))
	}
	f.locked(func() {
		f.noteLocked("", "%s runs out of tasks", h)
		h.shortage = pickOne(f.rng, []shortage{shortAtWake, shortAtStart})
	})
	first.endWith(0)
	time.Sleep(f.within(2*time.Second, 4*time.Second))
	f.awaitStart(f.startTrial(outsider, server), 2*time.Second)
	time.Sleep(f.within(3*time.Second, 10*time.Second))
	return queue
}

func (f *fates) awaitEnd(jobs ...*fateJob) {
	for _, j := range jobs {
		f.awaitJobs(settleTime, fmt.Sprintf("%s does not end", j), func() bool { return j.gone })
	}
}

// lackTasks checks that jobs keep their order and their timeouts through a shortage of tasks.
func (f *fates) lackTasks() {
	defer f.endTrial()
	hurried := *briefJob
	hurried.name, hurried.timeout = "hurried", 5*time.Second
	queue := f.starveQueue(briefJob, briefJob, briefJob, briefJob, briefJob, &hurried)
	f.awaitEnd(queue[4])
	queue = queue[:4]
	f.repair()
	f.awaitEnd(queue...)
	f.locked(func() {
		for i, j := range queue {
			f.judgeFinished(j)
			if i > 0 && j.fence() < queue[i-1].fence() {
				f.failLocked(trialLock, "OVERTAKEN: %s has run before %s", j, queue[i-1])
			}
		}
	})
}

// lackTasksWithRival checks that a job with --newest or --once runs after a shortage, unless a rival has run meanwhile.
func (f *fates) lackTasksWithRival() {
	defer f.endTrial()
	newest, once := *briefJob, *briefJob
	newest.newest, once.once = true, true
	contested := pickOne(f.rng, []*holderKind{&newest, &newest, &once})
	for _, pair := range [][2]*holderKind{{&newest, briefJob}, {&once, briefJob}, {contested, contested}} {
		kind, outsider := pair[0], pair[1]
		time.Sleep(fateWindow)
		j := f.starveQueue(outsider, kind)[0]
		f.repair()
		f.awaitEnd(j)
		f.locked(func() {
			switch {
			case outsider == briefJob:
				f.judgeFinished(j)
			case !j.began.IsZero():
				f.failLocked(trialLock, "RAN AGAIN: %s has run, although a later job has done its work", j)
			}
		})
	}
}

// fateWindow is the window of --once. It is shorter than the time between two faults.
const fateWindow = 2 * time.Second

// retryOnce starts a job with --once-retry on four hosts. Its first runs fail, or are killed. Then one run succeeds
// while no node can be told, and no further run may follow.
func (f *fates) retryOnce() {
	defer f.endTrial()
	kind := &holderKind{name: "scheduled", endless: true, shape: singleShape, once: true, retries: true}
	task := new(fateTask)
	var jobs []*fateJob
	f.locked(func() {
		for range 4 {
			j := f.newJob(kind, trialLock, pickOne(f.rng, f.hostsOf(agentHost)), nil, f.rng)
			j.task, jobs = task, append(jobs, j)
			j.launch()
		}
	})
	awaitRun := func(n int) (j *fateJob) {
		f.awaitJobs(settleTime, "no host takes the scheduled job", func() bool { return len(task.runs) > n })
		time.Sleep(f.within(0, 2*time.Second))
		f.locked(func() { j = task.runs[n] })
		return j
	}
	awaitRun(0).endWith(1)
	f.hit(awaitRun(1), pickOne(f.rng, []blow{killCommand, killLockersh, killShepherd}))
	last := awaitRun(2)
	f.excuse(excuses{leases: true})
	for _, h := range append(f.hostsOf(serverHost), last.host) {
		h.killNode()
	}
	last.endWith(0)
	time.Sleep(f.within(holder.ReleaseTime, 3*holder.ReleaseTime))
	f.repair()
	f.awaitEnd(jobs...)
}

// askToGiveWay starts a job with checkpoints, a standby, and an urgent job. It returns while the first one is being saved.
func (f *fates) askToGiveWay() (j, standby, urgent *fateJob) {
	j = f.startHolder(savingJob, pickOne(f.rng, f.hostsOf(agentHost)))
	time.Sleep(5 * time.Second) // a job measures its seniority with its own clock, which may be slow
	standby = f.startTrial(standbyJob, pickOne(f.rng, f.hostsOf(serverHost)))
	f.excuse(excuses{urgent: urgentJob})
	urgent = f.startTrial(urgentJob, standby.host)
	f.awaitJobs(settleTime, fmt.Sprintf("%s is not asked to give way", j), func() bool { return j.givesWay })
	return j, standby, urgent
}

// endWhileGivingWay lets a job finish while it is being saved, or cancels it. It must not return.
func (f *fates) endWhileGivingWay() {
	defer f.endTrial()
	j, standby, urgent := f.askToGiveWay()
	if f.chance(3) {
		j.act("gets SIGTERM", func() {
			j.cutShort, j.task.cancelled = true, true
			offer[os.Signal](j.work.handle.signals, syscall.SIGTERM)
		})
	} else {
		j.endWith(0)
	}
	f.awaitStart(urgent, f.saveTime()+settleTime)
	urgent.endWith(0)
	f.awaitStart(standby, settleTime)
}

// returnAfterGivingWay checks that a saved job returns ahead of a younger waiter. Its host cannot restore it at first,
// so it must let that waiter run. At last its user has it saved, which is no result.
func (f *fates) returnAfterGivingWay() {
	defer f.endTrial()
	j, standby, urgent := f.askToGiveWay()
	f.awaitStart(urgent, f.saveTime()+settleTime)
	time.Sleep(time.Second)
	j.act("cannot be restored for a while", func() { j.host.cannotRestore = true })
	urgent.endWith(0)
	f.awaitStart(standby, settleTime)
	f.locked(func() {
		if len(j.task.runs) < 2 {
			f.failLocked(trialLock, "OVERTAKEN: %s has got the lock before %s has returned", standby, j)
		}
	})
	f.repair()
	standby.endWith(0)
	f.awaitJobs(settleTime, fmt.Sprintf("%s is not continued", j), func() bool { return len(j.task.runs) > 2 })
	var last *fateJob
	f.locked(func() { last = j.task.runs[2] })
	last.endWith(savedStatus)
	f.awaitEnd(last)
}

// killAtStart kills lockersh at one of its system calls between its grant and the start of its command. The shepherd
// knows the hold by then, and on a desk only its release frees the lock.
func (f *fates) killAtStart() {
	defer f.endTrial()
	server := pickOne(f.rng, f.hostsOf(serverHost))
	first := f.startHolder(standbyJob, server)
	j := f.startTrial(&holderKind{name: "plain", endless: true, shape: singleShape}, f.hostsOf(deskHost)[0])
	time.Sleep(time.Second)
	next, turns := f.startTrial(standbyJob, server), 1+f.rng.IntN(3)
	j.act(fmt.Sprintf("will be killed at system call %d after its will", turns), func() {
		j.wrapper.atTurn = func() {
			if j.work.will != nil {
				turns--
			}
			if turns == 0 {
				j.killParent()
			}
		}
	})
	first.endWith(0)
	f.awaitStart(next, settleTime)
}
