package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Jobs is what the clients of a workload of real jobs share.
type Jobs struct {
	Site     *testjob.Site
	Hosts    []JobHost
	Failover time.Duration // see Workload.Failover
	// Break asks the node with the given index to break one hold.
	Break func(ctx context.Context, node int, lock string, fence uint64) error

	mu      sync.Mutex
	mounted []*testhost.Host // the boots that see Site
	started []*testjob.Job
}

// JobHost is a host, with the variables through which its jobs find the cluster.
type JobHost struct {
	Up  func() *testhost.Host // returns its boot, or nil while it is off or cut off
	Env []string
}

const (
	// lingerTime is how long workers go on after their job was cut short. A lock that is freed too
	// early has that long to reach the next job. It is longer than the cluster waits for lockersh
	// to take over from a killed shepherd.
	lingerTime = 3 * time.Second
	// drainTime is how long a job still waits for its lock after the end of the run.
	drainTime = 45 * time.Second
	// pausedTime is longer than faults can keep a job paused.
	pausedTime = 3 * time.Minute
	jobPoll    = 25 * time.Millisecond
)

// jobOptions are the options of every lockersh. The grace is far longer than lingerTime, so a break
// or a limit allows no overlap even if a fault keeps the news from lockersh.
var jobOptions = []string{"--connect-tries", "1000", "--connect-delay", "0.2", "--grace", "60"}

// exitLost is the status of a lockersh that has lost its lock.
const exitLost = 76

// A jobEnd is one way in which a job ends.
type jobEnd struct {
	name    string
	options []string
	cut     func(*Client, *testjob.Job) error // nil if the client need not act
}

var jobEnds = []jobEnd{
	{name: history.Finished},
	{name: "term", cut: signalJob(syscall.SIGTERM, testjob.Lockersh)},
	{name: "kill-command", cut: signalJob(syscall.SIGKILL, testjob.Command)},
	{name: "kill-lockersh", cut: signalJob(syscall.SIGKILL, testjob.Lockersh)},
	{name: "kill-shepherd", cut: signalJob(syscall.SIGKILL, testjob.Shepherd)},
	{name: "kill-group", cut: signalJob(syscall.SIGKILL, testjob.Group)},
	{name: "limit", options: []string{"--hold", "1"}},
	{name: "break", cut: func(c *Client, j *testjob.Job) error {
		ctx, cancel := context.WithTimeout(context.Background(), lingerTime)
		defer cancel()
		return c.env.Jobs.Break(ctx, c.number%len(c.env.Hosts), j.Lock, j.Fence())
	}},
}

func signalJob(s syscall.Signal, target testjob.Target) func(*Client, *testjob.Job) error {
	return func(_ *Client, j *testjob.Job) error { return j.Signal(s, target) }
}

// runJob runs one job on a random host, if that is up. The history shows an Acquire from the
// start of lockersh to the start of the command, and then a Job until the last worker has ended.
func (c *Client) runJob(ctx context.Context, a gen.Action, shape testjob.Shape, end jobEnd) error {
	jobs := c.env.Jobs
	host := pick(c, jobs.Hosts)
	boot := host.Up()
	if boot == nil {
		return nil
	}
	c.newIdentity()
	op := history.Op{Process: c.process, Locks: namesOf(a.Locks), Owner: c.user, Node: boot.Name, Value: shape.Name, Failover: jobs.Failover}
	record := func(t history.Type, f string) {
		op.Type, op.F = t, f
		c.env.Rec.Add(op)
	}

	record(history.Invoke, history.Acquire)
	j, err := jobs.start(testjob.Spec{
		Name: c.user, Lock: op.Locks[0], Host: boot, Env: host.Env, Shape: shape, Options: slices.Concat(jobOptions, end.options),
		Provable: true,
	})
	if err != nil {
		op.Error = err.Error()
		if record(history.Info, history.Acquire); boot.Off() {
			return nil
		}
		return err
	}
	if !awaitStart(ctx, j) {
		var outcome history.Type
		outcome, op.Error = whyNotStarted(j)
		record(outcome, history.Acquire)
		return j.Finish()
	}
	op.Fence = j.Fence()
	record(history.OK, history.Acquire)

	op.Value = end.name
	record(history.Invoke, history.Job)
	outcome := history.OK
	if err := c.disturb(j, end, a.Hold); err != nil {
		outcome, op.Error = history.Info, err.Error()
	}
	outlastCut(j, host)
	if err := j.Finish(); err != nil {
		return err
	}
	if !happens(pausedTime, func() bool { return workersGone(j) }) {
		return fmt.Errorf("the workers of job %s do not end", j.Name)
	}
	record(outcome, history.Job)
	record(history.Info, history.Death)
	return nil
}

func pick[T any](c *Client, from []T) T { return from[c.rng.IntN(len(from))] }

// awaitStart says whether the job gets its lock.
func awaitStart(ctx context.Context, j *testjob.Job) bool {
	decided := func() bool { return j.Started() || j.Exit() != nil }
	for ctx.Err() == nil && !decided() {
		time.Sleep(jobPoll)
	}
	return happens(drainTime, decided) && j.Started()
}

// whyNotStarted returns the outcome of the Acquire of a job that has not started.
func whyNotStarted(j *testjob.Job) (history.Type, string) {
	switch exit := j.Exit(); {
	case exit == nil:
		return history.Info, "the job still waits" // the check "nothing is left behind" finds it
	case j.Host.Off():
		return history.Info, "the host has lost its power"
	case exit.ExitCode() == exitLost && (slices.Contains(j.Options, "--hold") || slices.Contains(j.Options, "--failover")):
		return history.Info, "the hold ended before the start"
	default:
		return history.Fail, fmt.Sprintf("lockersh: %v: %q", exit, j.Output())
	}
}

// disturb lets a job work for a time, and cuts it short. An error means that this may have had no effect.
func (c *Client) disturb(j *testjob.Job, end jobEnd, work time.Duration) (err error) {
	working := func() bool { begun, _ := j.Workers(); return begun == j.Shape.Workers }
	if !happens(opTime, func() bool { return working() || j.Exit() != nil }) || !working() {
		return errors.New("the workers have not begun")
	}
	happens(work, func() bool { return workersGone(j) })
	if end.cut != nil {
		err = end.cut(c, j)
	}
	if end.name != history.Finished {
		happens(lingerTime, func() bool { return workersGone(j) })
	}
	return err
}

func workersGone(j *testjob.Job) bool {
	_, alive := j.Workers()
	return alive == 0
}

// happens waits for a condition, and says whether it became true in time.
func happens(within time.Duration, condition func() bool) bool {
	return testwait.Pace{Limit: within, Every: jobPoll}.Wait("a job", condition) == nil
}

func (s *Jobs) start(spec testjob.Spec) (*testjob.Job, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.mounted, spec.Host) {
		if err := s.Site.Mount(spec.Host); err != nil {
			return nil, err
		}
		s.mounted = append(s.mounted, spec.Host)
	}
	if s.Failover > 0 {
		spec.Options = append(spec.Options, "--failover", s.Failover.String())
	}
	j, err := s.Site.Start(spec)
	if err == nil {
		s.started = append(s.started, j)
	}
	return j, err
}

// Describe writes how each job was run, how its lockersh has ended, and what it has printed.
func (s *Jobs) Describe(w io.Writer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, j := range s.started {
		fmt.Fprintf(w, "--- job %s (%s) on %s, lock %s, fence %d: %v\n%s", j.Name, j.Shape.Name, j.Host.Name, j.Lock, j.Fence(), j.Exit(), j.Output())
	}
}
