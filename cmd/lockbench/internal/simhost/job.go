package simhost

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
)

const (
	// parallelStarts keeps the start of a farm from overloading the process that all its agents share.
	parallelStarts = 256
	// startPasses is how often the start of a farm goes over its hosts. A host with more jobs starts several at a time.
	startPasses = 100
	// startsInARow is how many jobs Fire starts before it yields.
	startsInARow = 64
	// grace is the default of lockersh --grace.
	grace = 10 * time.Second
	// One in killedEvery jobs ends without a release.
	killedEvery = 10
)

var errOverloaded = fmt.Errorf("a job got no answer for %v; if this machine is overloaded, try fewer --jobs or --hosts", loadgen.ReplyTime)

// job is one run of lockersh. It takes one step at a time.
type job struct {
	*Farm
	host    *host
	request schema.Acquire
	length  time.Duration
	pins    bool
	ended   func()
	done    atomic.Bool // the job ends early, after its next renewal

	fence     schema.Fence
	end       time.Time
	confirmed time.Time // when it sent its latest confirmed request
	counted   time.Time // its entry in Farm.census; zero if it has none
	paused    bool
	routine   bool // its next renewal is neither awaited by the job, nor the first report of its pin
}

// Keep starts n jobs, and returns when all run. Their lengths are random, with the given mean. A new
// job replaces each one that ends.
func (f *Farm) Keep(n int, mean time.Duration) error {
	var next func(i int) *job
	next = func(i int) *job {
		j := f.newJob(i, time.Duration(rand.ExpFloat64()*float64(mean)))
		j.ended = func() { j := next(i); j.after(0, j.lock) }
		return j
	}
	together := max(1, n/len(f.hosts)/startPasses)
	return loadgen.Each(f.ctx, n, parallelStarts, func(ctx context.Context, i int) error { return next(i / together).lock(ctx) })
}

// Fire starts n jobs of one length within a second, and returns when all have ended.
//
// All hosts share the scheduler of this process, which real hosts do not. If all jobs were ready to run at once,
// each agent's pings would wait behind the jobs of all other hosts. So Fire yields between its starts.
// If it falls behind, the delay counts as a part of the grant.
func (f *Farm) Fire(n int, length time.Duration) error {
	ended, began := make(chan struct{}, n), time.Now()
	for i, place := range rand.Perm(n) {
		j, due := f.newJob(place, length), began.Add(time.Second*time.Duration(i)/time.Duration(n))
		j.ended = func() { ended <- struct{}{} }
		time.Sleep(time.Until(due))
		j.start(func(ctx context.Context) error { return j.lockSince(ctx, due) })
		if i%startsInARow == 0 {
			runtime.Gosched()
		}
	}
	for range n {
		select {
		case <-ended:
		case <-f.ctx.Done():
			return context.Cause(f.ctx)
		}
	}
	return nil
}

func (f *Farm) newJob(place int, length time.Duration) *job {
	n, h := f.jobs.Add(1), f.hosts[place%len(f.hosts)]
	p := schema.Process{Host: h.name, Boot: h.boot, PID: int32(firstPID + n), Start: uint64(time.Since(h.booted).Milliseconds() / 10)}
	j := &job{Farm: f, host: h, length: length, request: schema.Acquire{
		Owner: fmt.Sprintf("%s_%d_batch", p.Host, p.PID), Locks: []string{fmt.Sprintf("farm/job-%07d", n)},
		Turn: 1, Block: true, Autounlock: true, Process: p,
		Extras: schema.Extras{
			Record: true, Notice: schema.Millis(holder.Notice(grace).Milliseconds()), Failover: schema.Millis(f.Failover.Milliseconds()),
			Command: fmt.Sprintf("python3 simulate-the-model-%d.py", n),
		},
	}}
	j.pins = rand.N(100) < f.Pinned
	j.routine = !j.pins
	binary.BigEndian.PutUint64(j.request.ID[:], uint64(n))
	return j
}

func (j *job) after(delay time.Duration, step func(context.Context) error) {
	time.AfterFunc(delay, func() { j.start(step) })
}

func (j *job) start(step func(context.Context) error) {
	checked := func(ctx context.Context) {
		err := step(ctx)
		if err != nil && ctx.Err() == nil {
			j.Fail(fmt.Errorf("the job with the lock %s: %w", j.request.Locks[0], err))
		}
	}
	j.workers.run(j.ctx, func() { j.take(checked) })
}

// take takes a step, unless the farm is closed.
func (f *Farm) take(step func(context.Context)) {
	f.steps.RLock()
	defer f.steps.RUnlock()
	if f.ctx.Err() != nil {
		return
	}
	overdue := time.AfterFunc(loadgen.ReplyTime, func() { f.Fail(errOverloaded) })
	defer overdue.Stop()
	step(f.ctx)
}

func expect(want schema.Code, res schema.Result, err error) error {
	if err == nil && res.Code != want {
		err = fmt.Errorf("the answer is %v instead of %v %s", res.Code, want, res.Reason)
	}
	return err
}

func (j *job) lock(ctx context.Context) error { return j.lockSince(ctx, time.Now()) }

func (j *job) lockSince(ctx context.Context, sent time.Time) error {
	res, _, err := j.host.acquire(ctx, j.request, func(schema.Event) {}) // the next request finds a loss
	if err := expect(schema.Granted, res, err); err != nil {
		return err
	}
	j.fence, j.end, j.confirmed = res.Fence, time.Now().Add(j.length), sent
	j.confirm(sent, &j.tally.Grants)
	j.goOn()
	return nil
}

func (j *job) renewal(sent time.Time) schema.Renew {
	c := schema.Renew{Owner: j.request.Owner, Fence: j.fence, Pin: schema.Pin{Turn: uint64(sent.Sub(j.host.booted).Microseconds()), Pinned: j.pins}}
	if j.pins {
		c.PinKind, c.PinnedBy = fact.PinWrites, fact.WritesPinText+"/nfs/projects/results"
	}
	return c
}

func (j *job) renew(ctx context.Context) error { return j.renewSince(ctx, time.Now()) }

func (j *job) renewSince(ctx context.Context, sent time.Time) error {
	res, err := j.host.renew(ctx, j.renewal(sent), j.routine)
	err = expect(schema.Done, res, err)
	if err == nil {
		j.renewed(sent)
	}
	return err
}

func (j *job) renewed(sent time.Time) {
	j.routine = true
	j.confirm(sent, &j.tally.Renewals)
	j.goOn()
}

// unlock ends the job's command with success. The rules of lockersh decide what follows.
func (j *job) unlock(ctx context.Context) error {
	rules := holder.ForCommand(j.terms(), true)
	for events := []holder.Event{holder.Started{}, holder.JobEnded{}}; len(events) > 0; events = events[1:] {
		for _, action := range rules.Step(j.end.Sub(j.host.booted), events[0]) {
			switch a := action.(type) {
			case holder.PollContainers:
				events = append(events, holder.Containers{})
			case holder.Release:
				err := j.release(ctx, a.Status)
				if err != nil {
					return err
				}
				events = append(events, holder.Released{Outcome: holder.Confirmed})
			case holder.Exit:
				j.finish(0)
				return nil
			}
		}
	}
	return errors.New("the holder waits for an event that a simulated job does not have")
}

func (j *job) release(ctx context.Context, status int) error {
	q := &j.request
	res, err := j.host.submit(ctx, schema.Release{Owner: q.Owner, ID: q.ID, Locks: q.Locks, Fence: j.fence, Exit: schema.Exited(uint8(status))})
	return expect(schema.Done, res, err)
}

func (j *job) die(context.Context) error {
	j.host.kill(j.request.Process.PID)
	j.finish(1)
	return nil
}

func (j *job) finish(killed int) {
	j.mu.Lock()
	j.census.add(j.counted, -1)
	j.tally.Killed += killed
	j.mu.Unlock()
	j.ended()
}

// confirm records an answer that has just come. If it comes after the deadline, lockersh would have
// paused its job.
func (j *job) confirm(sent time.Time, samples *loadgen.Samples) {
	now := time.Now()
	j.mu.Lock()
	defer j.mu.Unlock()
	if len(*samples) < loadgen.MaxSamples {
		*samples = append(*samples, now.Sub(sent))
	}
	deadline := holder.NewDeadline(j.terms()).Renewed(j.Failover) // counted from the confirmed request
	if !j.paused && now.Sub(j.confirmed) > deadline.Until {
		j.paused = true
		j.tally.Paused++
	}
	j.census.add(j.counted, -1)
	j.census.add(sent, 1)
	j.confirmed, j.counted = sent, sent
}

func (j *job) terms() holder.Terms { return holder.Terms{Failover: j.Failover, Grace: grace} }

func (j *job) times() holdtime.Terms { return holdtime.Terms{Failover: j.Failover} }

// goOn schedules the job's end, or its next renewal.
func (j *job) goOn() {
	booted := j.host.booted
	due := j.times().NextRenewal(j.confirmed.Sub(booted))
	next, withOthers := booted.Add(due), j.routine
	firstPing, _ := j.times().Pings() // a client sends nothing for this time after its grant
	if first := j.end.Add(firstPing - j.length); next.Before(first) {
		next, withOthers = first, false
	}
	switch {
	case j.done.Load():
		j.after(0, j.unlock)
	case next.Before(j.end) && withOthers:
		j.joinRound(due)
	case next.Before(j.end):
		j.after(time.Until(next), j.renew)
	case rand.N(killedEvery) == 0:
		j.after(time.Until(j.end), j.die)
	default:
		j.after(time.Until(j.end), j.unlock)
	}
}
