package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// A jobSite is a cluster of one build, with that build's lockersh.
type jobSite struct {
	*farm.Farm
	wrapper
	dir string
}

// withJobSites calls measure with a site for each build, and then removes the sites.
func withJobSites(ctx context.Context, builds []string, measure func([]*jobSite) error) (err error) {
	var sites []*jobSite
	defer func() {
		for _, s := range sites {
			if s.Farm != nil {
				err = errors.Join(err, s.Close())
			}
			err = errors.Join(err, os.RemoveAll(s.dir))
		}
	}()
	for _, build := range builds {
		s := &jobSite{}
		sites = append(sites, s)
		err = s.start(ctx, build)
		if err != nil {
			return err
		}
	}
	return measure(sites)
}

// start uses a copy of lockersh, so that any user can run it, and so that the builds' files are cached alike.
func (s *jobSite) start(ctx context.Context, build string) error {
	text, err := os.ReadFile(filepath.Join(build, "lockersh"))
	if err != nil {
		return err
	}
	s.dir, err = os.MkdirTemp("", "lockbench-")
	if err != nil {
		return err
	}
	s.argv = []string{filepath.Join(s.dir, "lockersh"), "--lock", "bench"}
	p := &program{lockerd: filepath.Join(build, "lockerd")}
	s.Farm, s.env, err = p.startSite(ctx, s.dir, 1)
	if err != nil {
		return err
	}
	err = os.WriteFile(s.argv[0], text, 0o755)
	if err != nil {
		return err
	}
	err = s.runOnce(ctx) // this run waits for the new cluster
	s.took, s.used = nil, nil
	return err
}

// measureJob measures a job whose lock is free.
func (m *costs) measureJob(ctx context.Context, builds []string, r *costsResult) error {
	return withJobSites(ctx, builds, func(sites []*jobSite) error {
		for i := range m.runs * len(sites) {
			err := sites[i%len(sites)].runOnce(ctx)
			if err != nil {
				return err
			}
		}
		err := loadgen.Each(ctx, len(sites), len(sites), func(ctx context.Context, i int) (err error) {
			sites[i].Idle, err = sites[i].idle(ctx, m.idle)
			return err
		})
		if err != nil {
			return err
		}
		for i, s := range sites {
			r.add("the command true: ms", i, s.took.Spread().P50.Float())
			r.add("the command true: processor ms", i, s.used.Spread().P50.Float())
			r.add("tasks beside a running job", i, float64(s.Idle.Threads))
			r.add("wake-ups of an idle job in a second", i, s.Idle.WakeUps)
			r.add("its processor ms in a second", i, s.Idle.Processor)
		}
		return nil
	})
}

// jobTime is how long each job runs before a hand-over, so that the previous lockersh has ended.
const jobTime = 100 * time.Millisecond

// measureHandOver measures the time from the end of one job to the start of the next. All jobs are queued
// at the start, as in a pool. With the first length, only one job waits at a time.
func (m *costs) measureHandOver(ctx context.Context, builds []string, r *costsResult) error {
	for _, length := range []int{1, m.runs} {
		name := "hand-over to a lone waiter: ms"
		if length > 1 {
			name = "hand-over in a long queue: ms"
		}
		err := withJobSites(ctx, builds, func(sites []*jobSite) error {
			return m.withQueues(ctx, sites, func(queues []*jobQueue) error {
				took, err := m.handOver(ctx, queues, length)
				for i := 0; err == nil && i < len(took); i++ {
					r.add(name, i, took[i].Spread().P50.Float())
				}
				return err
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// handOver lets the queues take turns. It fills a queue to the length whenever it is empty.
func (m *costs) handOver(ctx context.Context, queues []*jobQueue, length int) ([]loadgen.Samples, error) {
	took := make([]loadgen.Samples, len(queues))
	for turn := range m.runs * len(queues) {
		i := turn % len(queues)
		q := queues[i]
		if q.waiting == 0 {
			err := q.grow(ctx, min(length, m.tasks/len(queues)/mostTasks))
			if err != nil {
				return nil, err
			}
		}
		err := ctxtime.Sleep(ctx, jobTime)
		if err != nil {
			return nil, err
		}
		began := time.Now()
		err = q.next()
		if err != nil {
			return nil, err
		}
		took[i] = append(took[i], time.Since(began))
	}
	return took, nil
}

// measureWaiters measures one build after the other, so that each has the whole limit of tasks.
func (m *costs) measureWaiters(ctx context.Context, builds []string, r *costsResult) error {
	for i := range builds {
		err := withJobSites(ctx, builds[i:i+1], func(sites []*jobSite) error {
			return m.withQueues(ctx, sites, func(queues []*jobQueue) error { return m.measureQueue(ctx, queues[0], i, r) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *costs) measureQueue(ctx context.Context, q *jobQueue, build int, r *costsResult) error {
	for _, length := range m.waiters {
		used, err := q.used()
		for err == nil {
			fits := (m.tasks - used.Threads) / mostTasks
			more := min(length-q.waiting, fits-2) // the rest is for the holder
			if more <= 0 {
				break
			}
			err = q.grow(ctx, more)
			if err == nil {
				used, err = q.used()
			}
		}
		if err == nil {
			err = ctxtime.Sleep(ctx, min(settleTime, m.idle))
		}
		if err == nil {
			used, err = q.used()
		}
		if err != nil {
			return err
		}
		name, n := fmt.Sprintf("%d waiters: ", length), float64(q.waiting)
		r.add(name+fmt.Sprintf("number that fit into %d tasks", m.tasks), build, n)
		r.add(name+"tasks of each", build, float64(used.Threads)/n)
		r.add(name+"MB of each", build, float64(used.Memory)/megabyte/n)
		r.add(name+"processor ms of each so far", build, used.Processor/n)
	}
	return nil
}
