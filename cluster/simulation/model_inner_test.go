package simulation

import (
	"strings"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

// An innerCall is a lockersh below the command of another job. One process of the outer job stands for all of it.
// Everything here needs f.mu.
type innerCall struct {
	job      *fateJob
	pid      int
	resume   func()       // nil unless it is stopped
	pausedBy *fateProcess // the outer reaper, while the inner shepherd keeps a pause for it
}

// settleInnerCalls passes the fate of that process on.
func (j *fateJob) settleInnerCalls() {
	for _, c := range j.inner {
		switch p := j.work.tree.Find(c.pid); {
		case c.job.gone:
		case p == nil && c.pausedBy != nil && c.pausedBy.dead:
			c.loseOuterJobTree()
		case p == nil || j.work.habits[c.pid].excused:
			c.job.kill()
		case p.Seized && c.resume == nil && c.job.shepherd.runs() && commandLives(c.job):
			c.delegatePause(j.reaper())
		case !p.Runs() && c.resume == nil:
			c.resume = c.job.stop()
		case p.Runs() && c.resume != nil:
			c.resume()
			c.resume = nil
		}
	}
}

// delegatePause stops only the inner lockersh. Its shepherd runs on, and pauses its own tree.
func (c *innerCall) delegatePause(by *fateProcess) {
	j := c.job
	j.host.reached["call outer-pause"] = true
	j.host.note(j.lock, "the outer job pauses %s", j)
	resumeWrapper := j.wrapper.stop()
	c.pausedBy, j.work.outerPause = by, true
	c.resume = func() {
		c.pausedBy, j.work.outerPause = nil, false
		resumeWrapper()
		if j.shepherd.lives() {
			j.work.events = append(j.work.events, jobtree.OuterPause{})
		}
		j.update()
	}
	j.order(jobtree.OuterPause{Begins: true})
}

// loseOuterJobTree kills the inner lockersh with its tracer. The inner shepherd sees its connection close.
func (c *innerCall) loseOuterJobTree() {
	j := c.job
	c.pausedBy, j.cutShort, j.signalled = nil, true, true
	j.order(jobtree.OuterPause{Killed: true})
	j.killProcess(j.wrapper)
}

// callLockersh starts the inner call of nestedShape.
func (j *fateJob) callLockersh() {
	if j.gone || !commandRuns(j) || j.saved || j.moved || j.cutShort {
		return
	}
	plan := j.plan
	plan.options = []string{"lock,reentrant", "lock,reentrant,files"}[plan.dice%2]
	kind, _ := newHolderKind(j.site, strings.Split(plan.options, ","))
	j.host.newJob(kind, plan, j.host, j).launch()
}
