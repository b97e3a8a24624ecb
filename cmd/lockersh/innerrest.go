package main

import (
	"os"
	"path/filepath"
	"slices"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/job"
)

// endsRest reports whether the other processes of the job must end when its command is cut short, and that command
// names a lockersh. The inner call cannot tell that alone: after the end of a script, a step in the background looks like the command.
func (s *runState) endsRest() bool {
	namesLockersh := slices.ContainsFunc(s.job.Argv, func(word string) bool { return filepath.Base(word) == "lockersh" })
	return namesLockersh && (s.job.Rest == job.EndRest || s.job.Rest == job.KillRest) && !s.job.WaitAll
}

// inheritKillRest turns --kill-rest on if this lockersh is itself the command of a lockersh that ends the rest of its job.
//
// On a host without a node, this process would otherwise stay while leftovers keep its lock. The outer lockersh would
// take that for a running command, and keep its own lock too. With a node, it would end the same leftovers.
func (s *runState) inheritKillRest() {
	if len(s.outer) == 0 || s.job.Rest != job.AwaitRest || s.job.WaitAll {
		return
	}
	h := s.outer[len(s.outer)-1]
	if h.endsRest && h.pid == os.Getppid() && procfs.Worker(h.pid) == os.Getpid() {
		s.job.Rest = job.EndRest
	}
}
