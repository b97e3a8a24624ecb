package shutdown

import (
	"context"
	"io"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// oneJob is a host with one job. make vmtest has a real host.
type oneJob struct {
	orphan  bool           // its unit has stopped
	endsBy  syscall.Signal // the signal that ends it
	endsAt  time.Time
	signals []syscall.Signal
}

func (j *oneJob) leftBehind(_ context.Context, jobs []int) []int {
	if j.orphan {
		return jobs
	}
	return nil
}

func (j *oneJob) lives(int) bool {
	return !slices.Contains(j.signals, j.endsBy) && time.Now().Before(j.endsAt)
}

func (j *oneJob) signal(_ int, s syscall.Signal) { j.signals = append(j.signals, s) }

func TestShutdownWaitsForJobsAndEndsOnlyOrphans(t *testing.T) {
	all := []syscall.Signal{syscall.SIGTERM, syscall.SIGCONT, syscall.SIGKILL}
	for name, c := range map[string]struct {
		job         oneJob
		runs, takes time.Duration
		outage      error
		signals     int
		fails       bool
	}{
		"no job":                  {},
		"slow service":            {runs: time.Minute, takes: time.Minute},
		"service that never ends": {runs: time.Hour, takes: grace + patience, fails: true},
		"cron job":                {job: oneJob{orphan: true, endsBy: syscall.SIGTERM}, runs: time.Hour, takes: pause, signals: 2},
		"stubborn cron job":       {job: oneJob{orphan: true, endsBy: syscall.SIGKILL}, runs: time.Hour, takes: grace + pause, signals: 3},
		"no cluster":              {runs: time.Hour, outage: io.EOF, takes: patience, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			c.job.endsAt = began.Add(c.runs)
			err := await(t.Context(), &c.job, func(context.Context) ([]int, error) {
				if c.outage == nil && c.job.lives(7) {
					return []int{7}, nil
				}
				return nil, c.outage
			}, io.Discard)
			if took := time.Since(began); (err != nil) != c.fails || took != c.takes || !slices.Equal(c.job.signals, all[:c.signals]) {
				t.Errorf("%s: got %v after %v, with the signals %v; want %v and %v", name, err, took, c.job.signals, c.takes, all[:c.signals])
			}
		})
	}
}
