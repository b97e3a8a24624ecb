package main

import (
	"syscall"

	"github.com/lockerd/lockerd/client"
)

// describeJob tells the cluster how to judge the run of a command.
func (s *settings) describeJob(words []string) {
	s.locker.Job = client.Job{
		Reports:   !s.exec,
		Resumes:   s.batch.restores(),
		Attended:  isUsableTerminal(syscall.Stderr),
		Arguments: words,
	}
}
