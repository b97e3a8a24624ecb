package executor

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A process of a job is detached if its parent has ended. A helper of lockersh has then adopted it, so it is not in
// the command's tree, and not in its checkpoint. The helpers kill such a process when the command is killed.

const (
	detachedRemedy = "try again when the detached processes have ended, or let the job start its workers with & and wait for them"
	maxNamed       = 5 // processes in one message
)

// checkNothingIsLost returns an error if the job of lockersh has processes that a checkpoint of pid would leave out.
func checkNothingIsLost(pid int) error {
	others := besideTree(pid)
	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("the job has processes that do not descend from process %d, so their work would be lost: %s; %s", pid, nameProcesses(others), detachedRemedy)
}

// describeOmitted returns the end of a text about a checkpoint of pid, or "" if that has the whole job.
func describeOmitted(pid int) string {
	others := besideTree(pid)
	if len(others) == 0 {
		return ""
	}
	return "; these processes of the job are not in the file: " + nameProcesses(others)
}

// besideTree returns the roots of the job's other process trees, which hang below the same helpers as pid.
func besideTree(pid int) (others []int) {
	for child := pid; ; {
		parent, err := parentOf(child)
		if err != nil || !isLockersh(parent) && procfs.Of(parent).Argv0() != checkpoint.StageName {
			return others
		}
		isAboveJob := procfs.Of(child).Argv0() == procfs.ShepherdName
		for _, other := range procfs.Of(parent).Children() {
			if !isAboveJob && other != child && doesWork(other) {
				command, _ := jobOf(other, nil) // users know their command, and not its helpers
				others = append(others, cmp.Or(command, other))
			}
		}
		child = parent
	}
}

func doesWork(pid int) bool {
	name := procfs.Of(pid).Name()
	return lives(pid) && !isSentinel(pid) && name != procfs.DecoyName && name != procfs.CopierName
}

func nameProcesses(pids []int) string {
	var names []string
	for _, pid := range pids[:min(len(pids), maxNamed)] {
		names = append(names, fmt.Sprintf("%q (%d)", procfs.Of(pid).Name(), pid))
	}
	list := strings.Join(names, ", ")
	if len(pids) > maxNamed {
		list += fmt.Sprintf(" and %d more", len(pids)-maxNamed)
	}
	return list
}
