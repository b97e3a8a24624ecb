package main

import (
	"fmt"
	"os"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/job"
)

// planRelay plans the relay for a job that is prepared. It returns nil without --docker. As a default,
// that option does nothing on a host without an engine.
func (s *runState) planRelay(j *job.Job) (*work.Containers, error) {
	if !s.opt.Docker.On {
		return nil, nil
	}
	setup, err := docker.NewSetup()
	if err != nil && s.opt.DockerIsDefault {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	setup.Owners, setup.Grace, setup.Pause, setup.All = []int{os.Getpid(), j.PID()}, s.job.Grace, s.locker.Failover > 0, s.opt.Docker.All
	c, err := work.PlanRelay(setup)
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	return c, nil
}

func startRelay(c *work.Containers) error {
	err := c.Start()
	if err != nil {
		return fmt.Errorf("--docker: %w", err)
	}
	return nil
}
