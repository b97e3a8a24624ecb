package simulation

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file has a node's looks at /proc, which can leave it in doubt about a process.

// An observation is the result of a node's latest look at a process.
type observation int

const (
	seenClearly observation = iota
	seenHidden              // as with hidepid; the node still trusts the pid of a process that has only just asked
	notSeen
)

// origin is the boot as the process names it. A pod has a pid namespace of its own. It keeps the host's numbers here.
func (p *fateProcess) origin() ident.Boot {
	if p.namespace == "" {
		return p.kernel.boot
	}
	return p.kernel.boot.In(p.namespace)
}

// namespace returns "" for the host's own pid namespace.
func (j *fateJob) namespace() string {
	switch {
	case j.isInner() && j.parent != nil:
		return j.parent.namespace()
	case j.has("pod") && hasNode(j), j.terms.FirstProcess:
		return fmt.Sprint(4026532000 + j.plan.dice)
	}
	return ""
}

// Locate is pidprobe.Locate.
func (k *fateKernel) Locate(p pidprobe.Process, _ string) (_ pidprobe.Process, err error) {
	k.host.locked(func() {
		sought := k.processes[p.PID]
		sought.searches++
		dice := int(sought.job.plan.dice)
		isBusy := dice%2 == 0 && sought.searches <= dice%7 // the first searches meet other processes that cannot be read
		switch {
		case k.host.procFails > 0, k.host.procHides > 0, isBusy:
			k.host.reached["call locate-fails"] = true
			k.noteObservation(p, notSeen)
			err = pidprobe.ErrUnsure
		case k.hasEnded(p.PID):
			err = pidprobe.ErrDead
		}
		if !k.hasEnded(p.PID) {
			sought.unfound = err != nil
		}
	})
	return p, err
}

// Doubt is pidprobe.Watcher.Doubt. The kernel reports the end of such a process all the same.
func (k *fateKernel) Doubt(p pidprobe.Process) (err error) {
	k.host.locked(func() {
		result := seenClearly
		switch {
		case k.host.procFails > 0:
			k.host.reached["call watch-doubts"] = true
			result, err = notSeen, pidprobe.ErrUnsure
		case k.host.procHides > 0:
			result, err = seenHidden, errors.Join(pidprobe.ErrUnsure, fs.ErrPermission)
		}
		k.noteObservation(p, result)
	})
	return err
}

// The functions below need f.mu.

func (k *fateKernel) noteObservation(of pidprobe.Process, s observation) {
	p := k.processes[of.PID]
	if p.observation != s {
		k.host.note(p.job.lock, "the node of %s sees its process clearly: %v", p.job, s == seenClearly)
	}
	p.observation = s
	p.doubted.add(s != seenClearly)
}

// observation is that of the process which the job's hold names.
func (j *fateJob) observation() observation {
	if p := j.host.processOf(j.hold().Process); p != nil {
		return p.observation
	}
	return seenClearly
}
