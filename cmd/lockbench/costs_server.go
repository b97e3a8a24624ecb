package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// programOf returns a program that starts the servers of a build.
func programOf(build string) *program { return &program{lockerd: filepath.Join(build, "lockerd")} }

func (m *costs) measureMemory(ctx context.Context, builds []string, r *costsResult) error {
	for i, build := range builds {
		got, err := (&memory{holds: m.holds}).run(ctx, programOf(build))
		if err != nil {
			return err
		}
		used := got.(*memoryResult)
		r.add(fmt.Sprintf("%d holds: resident bytes of each", m.holds), i, float64(used.PerHold))
		r.add(fmt.Sprintf("%d holds: server's processor time to grant each, µs", m.holds), i, used.Processor*1e6/float64(m.holds))
	}
	return nil
}

// pairSpan is the length of one run of pairs. The builds take turns, and the median run counts. The speed of a
// disk changes within seconds, so many short runs compare them better than a few long ones.
const pairSpan = 150 * time.Millisecond

func (m *costs) measurePairs(ctx context.Context, builds []string, r *costsResult) (err error) {
	var clusters []*cluster
	defer func() {
		for _, c := range clusters {
			err = errors.Join(err, c.Close())
		}
	}()
	for _, build := range builds {
		c, err := programOf(build).start(ctx, farm.Options{})
		if err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	for _, clients := range []int{1, 16, 256} {
		rates, efforts := make([][]float64, len(builds)), make([][]float64, len(builds))
		for range m.runs {
			for i, c := range clusters {
				rate, effort, err := runPairs(ctx, c, clients, pairSpan)
				if err != nil {
					return err
				}
				rates[i], efforts[i] = append(rates[i], rate), append(efforts[i], effort)
			}
		}
		for i := range builds {
			slices.Sort(rates[i])
			slices.Sort(efforts[i])
			r.add(fmt.Sprintf("%d clients: pairs in a second (more is better)", clients), i, rates[i][m.runs/2])
			r.add(fmt.Sprintf("%d clients: server's processor time for a pair, µs", clients), i, efforts[i][m.runs/2])
		}
	}
	return nil
}

// runPairs returns the pairs in a second, and the server's processor time for each in microseconds.
func runPairs(ctx context.Context, c *cluster, clients int, span time.Duration) (rate, effort float64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, err := loadgen.ConnectAll(ctx, clients, 1, c.ports(c.Nodes))
	if err != nil {
		return 0, 0, err
	}
	lockers := make([]loadgen.Locker, clients)
	for i := range lockers {
		name := fmt.Sprint("bench-", i)
		lockers[i] = loadgen.Line{Conn: conns[i], Owner: loadgen.NewOwner(name, name)}
	}
	before, err := processorTime(c.Nodes[0].PID())
	if err != nil {
		return 0, 0, err
	}
	all, err := loadgen.Pairs(ctx, lockers, 0, span)
	if errors.Is(err, loadgen.ErrNoPair) && span < loadgen.ReplyTime { // one slow write can fill a short run
		return runPairs(ctx, c, clients, 4*span)
	}
	if err != nil {
		return 0, 0, err
	}
	after, err := processorTime(c.Nodes[0].PID())
	return loadgen.Rate(len(all), span), float64((after - before).Microseconds()) / float64(max(len(all), 1)), err
}
