package command

import (
	"fmt"
	"os"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/job"
)

// This file connects a job to the proxy of --docker (the relay), so that the job's containers keep its lock.

// planRelay plans the relay for a job that is prepared. It returns nil without --docker. As a default,
// that option does nothing on a host without an engine. If only the command implies it, it does nothing whenever no relay
// can start. The job is then protected like a script: see followClients.
func (s commandCall) planRelay(j *job.Job) (*work.Containers, error) {
	if !s.Opt.Docker.On {
		return nil, nil
	}
	setup, err := docker.NewSetup()
	if err != nil && (s.Opt.DockerIsDefault || s.Opt.Docker.Implied) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	setup.Owners, setup.Grace, setup.All = []int{os.Getpid(), j.PID()}, s.Command.Grace, s.Opt.Docker.All
	c, err := work.PlanRelay(setup)
	if err != nil && s.Opt.Docker.Implied {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	return c, nil
}

// followClients lets the holder keep the lock for the containers that no relay knows: see work.Job.FollowClients.
func followClients(front *keep.Frontend, j *work.Job, hold holdref.Ref, inherited []handoff.Client, prepareTakeover func([]handoff.Client)) {
	front.Tasks = append(front.Tasks, j.FollowClients(inherited, hold.NoteOutside, prepareTakeover))
}

func startRelay(c *work.Containers) error {
	err := c.Start()
	if err != nil {
		return fmt.Errorf("--docker: %w", err)
	}
	return nil
}
