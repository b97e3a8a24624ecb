package call

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file reports a refused command line as a failure of its job, if that job has a name.
//
// In these cases, lockersh reports nothing, and only lockctl jobs --check --within finds the job:
//
//   - The job's name is what the line lacks, as after --job "$EMPTY". The same holds if the name would be implied by a
//     doubtful lock.
//   - The name comes after a wrong option and a word that may be the command. With -- before the command, that cannot
//     happen.
//   - The servers are in doubt, as after --dhost "$EMPTY", or because client.toml cannot be read.
//   - The call has --reentrant, and runs inside another job. That job gets the status.

// ReportRefusedLine is for a line that options.Parse has refused. The user has got that error, so a report that fails
// adds no second line.
func ReportRefusedLine(args []string) {
	_ = sendInTime(func(ctx context.Context) error {
		opt := options.Salvage(args)
		return New(&opt, time.Now()).sendRefusal(ctx)
	})
}

// sendRefusal states only the names of the job and of its locks. In a broken line, any other word may be a secret,
// even the one in the place of the program.
func (s *Call) sendRefusal(ctx context.Context) error {
	o := &s.Request
	locks, name := resultLocks(o), o.Job.Name
	if name == "" && len(locks) > 0 && (s.IsNamed() || o.Job.Resumes || o.Movable) {
		name = slices.Min(locks) // as the cluster implies it
	}
	mayBorrow := s.Opt.Reentrant && len(s.Outer) > 0 // then no success of its own could close the failure
	if name == "" || mayBorrow {
		return nil
	}
	report := locker.Options{
		Hosts: o.Hosts, Port: o.Port, Family: o.Family, Dial: o.Dial, Locks: locks,
		Job: locker.Job{Name: name, Reports: true, Arguments: []string{}, Began: o.Job.Began},
	}
	l, err := locker.New(report)
	if o.Job.Name != "" && (err != nil || len(locks) == 0) { // the names of the locks may be what the client refuses
		report.Locks = []string{request.RefusedLineLock}
		l, err = locker.New(report)
	}
	if err != nil {
		return err
	}
	return l.ReportFailure(ctx, exitcode.Usage, "lockersh has refused its command line")
}

// resultLocks returns the locks under which the cluster lists a job. Pools count only if it has no whole lock.
func resultLocks(o *locker.Options) []string {
	whole := slices.DeleteFunc(slices.Clone(o.Locks), func(name string) bool {
		_, isPool := o.Amounts[name]
		return isPool || o.Shared || o.Take > 0 || o.Slots > 0
	})
	if len(whole) == 0 {
		return o.Locks
	}
	return whole
}
