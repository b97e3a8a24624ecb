package simulation

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
)

// This file has the processes of "podman run". The command is the client, which only waits. Everything here needs f.mu.

const (
	conmonPID = jobtreetest.Command + 1 + iota
	containerPID
	networkPID // the helper of a rootless container
)

// startPodman gives a third of the containers no handler for their stop signal. Neither conmon nor the helper does work.
func (j *fateJob) startPodman(end time.Time, cleanup time.Duration) {
	w, now, never := &j.work, time.Now(), time.Now().Add(forever)
	if j.plan.dice%3 == 0 {
		cleanup = 0
	}
	w.tree.Fork(jobtreetest.Reaper, jobtreetest.Process{Stubborn: true, Conmon: true, Attached: true, Stoppable: true, Removes: j.plan.dice%4 > 0}, true)
	w.tree.Fork(conmonPID, jobtreetest.Process{Stubborn: true}, true)
	w.tree.Fork(jobtreetest.Reaper, jobtreetest.Process{Idle: true}, false)
	w.habits[jobtreetest.Command].endAt = never
	w.habits[conmonPID] = &habit{born: now, endAt: never, excused: true}
	w.habits[containerPID] = &habit{born: now, endAt: end, cleanup: cleanup}
	w.habits[networkPID] = &habit{born: now, endAt: never, excused: true}
}

// stopPodman is "podman stop".
func (j *fateJob) stopPodman() {
	if c := j.work.habits[containerPID]; j.work.tree.Find(containerPID) != nil && !c.excused {
		j.host.reached["call podman-stop"] = true
		j.host.judgeEnding(j, commandOrProgram, "has a container that is told to end")
		c.tell()
	}
}

// followContainer lets the other processes end soon after the container. The client has its status.
func (w *fateWork) followContainer() {
	if w.shape != podmanShape || w.tree.Find(containerPID) != nil {
		return
	}
	for _, pid := range []int{jobtreetest.Command, conmonPID, networkPID} {
		h := w.habits[pid]
		h.endAt = earlier(h.endAt, time.Now().Add(100*time.Millisecond))
	}
	client, container := w.habits[jobtreetest.Command], w.habits[containerPID]
	client.status, client.told = container.status, container.told
	if !container.exited {
		client.status = 128 + int(syscall.SIGKILL)
	}
}
