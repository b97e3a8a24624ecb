package history

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

func namedJob(lock, name string, digest uint64) schema.Acquire {
	a := command("ann", lock)
	a.Job.Reports, a.Call = true, schema.Call{Name: name, Digest: digest}
	return a
}

func TestNameSelectsAJobAlsoAfterARestart(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		long := strings.Repeat("x", schema.MaxName)
		s.finish(namedJob("db", long, 1), 3)
		s.do(schema.Release{Fence: s.do(namedJob("db", "report", 2)).Fence, Exit: schema.Accepted(255)})
		c := new(namedJob("db", "load", 3)).GiveUp(schema.Ask{}, 0)
		c.Exit, c.Reason = schema.Unstarted(255), long[:schema.MaxHoldReason]
		s.do(schema.Dismiss{Selection: schema.Selection{Lock: "db", Job: "load"}, For: schema.MaxMute}, c)
		for range 2 {
			s.wantJobs(JobQuery{}, "db 2/3!")
			s.wantJobs(JobQuery{Job: []byte(long)}, "db 1/1!")
			s.wantJobs(JobQuery{Job: []byte("report")}, "db 0/1")
			s.wantJobs(JobQuery{Job: []byte("typo")}, "")
			last := s.wantJobs(JobQuery{Job: []byte("load")}, "db 1/1").Jobs[0].Last
			if last.Reason != c.Reason || *last.Status != 255 {
				t.Errorf("the failed call is %+v", last)
			}
			s.restart(len(s.log))
		}
	})
}

func TestExperimentsNeitherCountAsNamedJobsNorHideThem(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.finish(namedJob("gpu", "ci", 1), 1)
		for i := range uint64(2 * maxRecent) {
			time.Sleep(time.Second)
			s.finish(namedJob("gpu", "", 2+i), 1)
		}
		s.finish(namedJob("lab", "", 1), 1)
		if first := s.wantJobs(JobQuery{}, "gpu 50/50!, lab 1/1!").Jobs[0].Open[0]; first.Last.Job != "ci" {
			t.Errorf("the first open failure is %+v", first)
		}
		s.wantJobs(JobQuery{Named: true}, "gpu 0/0!")
		s.finish(namedJob("gpu", "ci", 1), 0)
		s.wantJobs(JobQuery{Named: true}, "gpu 0/1")
	})
}

func TestForgottenExperimentsDoNotCountAsNamedJobs(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.do(schema.SetMemory{Bytes: 1 << 20})
		s.finish(namedJob("db", "backup", 1), 1)
		time.Sleep(time.Second)
		for i := uint64(2); len(s.m.Forgotten()) == 0; i++ {
			s.finish(namedJob("gpu", "", i), 1)
		}
		all, named := s.wantJobs(JobQuery{}, "db 1/1!, gpu 50/50!"), s.wantJobs(JobQuery{Named: true}, "db 1/1!")
		if len(all.Forgotten) != 1 || len(named.Forgotten) != 0 {
			t.Errorf("forgotten: %v of all jobs, and %v of the named ones", all.Forgotten, named.Forgotten)
		}
	})
}

func TestSuccessInTheFutureMakesItsJobTheLaggard(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		e := s.entry(schema.Release{Fence: s.do(namedJob("db", "backup", 1)).Fence, Exit: schema.Exited(0)})
		e.Unix += 3_600_000
		s.apply(e)
		s.finish(namedJob("db", "report", 2), 0)
		if j := s.wantJobs(JobQuery{}, "db 0/2").Jobs[0]; j.Laggard.Job != "backup" || j.LastSuccess.Job != "report" {
			t.Errorf("the laggard is %+v, and the last success %+v", j.Laggard, j.LastSuccess)
		}
	})
}

func TestStuckHoldNeedsAttention(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		for lock, failover := range map[string]schema.Millis{"stays": 0, "moves": 60_000} {
			a := command("ann", lock)
			a.Autounlock, a.Failover, a.Notice = true, failover, 1000
			s.do(schema.Unsure{Fence: s.do(a).Fence, Process: a.Process, Text: "a child may still work"})
		}
		s.wantJobs(JobQuery{}, "moves 0/0 running, stays 0/0 running!")
		s.do(schema.Release{Fence: s.m.Holders("stays")[0].Fence, Exit: schema.Exited(0)})
		s.wantJobs(JobQuery{}, "moves 0/0 running, stays 0/1")
	})
}

func TestWaiterSharesTheAlarmOfTheHoldBeforeIt(t *testing.T) {
	process := schema.Process{Host: "mute", PID: 7}
	for name, spoil := range map[string]func(schema.Fence) schema.Command{
		"silent": func(schema.Fence) schema.Command {
			return schema.NoteHosts{Set: []schema.Host{{Origin: process.Origin(), State: schema.HostSilent, Heard: 1}}}
		},
		"unsure": func(f schema.Fence) schema.Command {
			return schema.Unsure{Fence: f, Process: process, Text: "cannot tell"}
		},
		"suspended": func(f schema.Fence) schema.Command { return schema.Suspend{Fence: f, By: "root"} },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(_ *testing.T, s *server) {
				fence := s.do(schema.Acquire{Owner: "bob", Locks: []string{"db"}, Process: process, Autounlock: true}).Fence // of a library
				waiter := namedJob("db", "nightly", 1)
				waiter.Block, waiter.Command = true, "work"
				s.do(waiter)
				s.wantJobs(JobQuery{}, "db 0/0 waiting")
				s.do(spoil(fence))
				for _, q := range []JobQuery{{}, {Named: true}, {Job: []byte("nightly")}, {User: []byte("ann")}, {Failed: true}} {
					s.wantJobs(q, "db 0/0 waiting!")
				}
				s.wantJobs(JobQuery{User: []byte("bob")}, "db 0/0!")
				s.wantJobs(JobQuery{Job: []byte("other")}, "")
			})
		})
	}
}

func TestJobThatContinuesAfterAnotherOneHasAWarning(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		long := command("ann", "sum")
		long.Job = schema.Job{Reports: true, Resumes: true, Digest: 7}
		s.do(schema.Release{Fence: s.do(long).Fence, Exit: schema.ExitSaved})
		s.finish(command("bob", "sum"), 0)
		s.do(schema.NoteCheckpoint{Owner: long.Owner, Fence: s.do(long).Fence, Turn: 1, Continues: true})
		p, err := s.indexReader().Jobs(s.t.Context(), JobQuery{Prefix: true, Failed: true, Trouble: true})
		s.must(err)
		if len(p.Jobs) != 1 || !strings.Contains(p.Jobs[0].Warning, "bob has had the lock") {
			s.t.Errorf("got %+v, want a warning that names bob", p.Jobs)
		}
	})
}

// failMany opens failures under so many locks. It returns a function that reads all pages, as lockctl jobs --check does.
func (s *server) failMany(failures, locks int) func() {
	for i := range failures {
		s.finish(namedJob(fmt.Sprint("import/", i%locks), "", uint64(i+1)), 1)
	}
	return func() {
		q, open := JobQuery{Prefix: true}, 0
		for more := true; more; more = len(q.After) > 0 {
			p, err := s.indexReader().Jobs(s.t.Context(), q)
			s.must(err)
			for _, j := range p.Jobs {
				open += j.OpenFailures
			}
			q.After = []byte(p.Next)
		}
		if open != failures {
			s.t.Fatalf("the pages have %d of %d failures", open, failures)
		}
	}
}

func TestPageDoesNotPayForLaterPages(t *testing.T) {
	cost := func(n int) float64 { return testing.AllocsPerRun(1, newServer(t).failMany(n, n)) / float64(n) }
	few, many := cost(pageJobs), cost(6*pageJobs)
	if many > 1.1*few {
		t.Errorf("a failure takes %.1f allocations in one page, and %.1f in six", few, many)
	}
}

func TestRunsOfAHeldLockHaveTheFailuresOfLibrariesAndWhatFollowed(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		a := namedJob("db", "export", 1)
		a.Record = false
		for _, status := range []uint8{0, 3, 0} {
			time.Sleep(time.Second)
			s.finish(a, status)
		}
		why := api.Why{Lock: "db", Holders: []api.Holder{{Hold: api.Hold{Job: "export"}}}}
		v := Continuations{Source: s.indexReader().Jobs}
		v.Correct(t.Context(), &why)
		var got []string
		for _, r := range why.Runs {
			got = append(got, r.Verdict)
		}
		if text := strings.Join(got, " "); text != "succeeded failed" {
			t.Errorf("the runs, from the latest: %q", text)
		}
	})
}
