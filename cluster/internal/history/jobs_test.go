package history

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func (s *server) indexReader() Reader {
	return Reader{Store: s.Store, Others: s.others, Table: func(f func(*fsm.View)) { f(&s.m.View) }}
}

func command(user, lock string) schema.Acquire {
	a := take(user, lock)
	a.Record = true
	return a
}

func (s *server) finish(a schema.Acquire, status uint8) {
	s.do(schema.Release{Fence: s.do(a).Fence, Exit: schema.Exited(status)})
}

// wantJobs compares the jobs with lines of the form NAME FAILURES/RUNS, followed by their state.
func (s *server) wantJobs(q JobQuery, want string) api.Jobs {
	s.t.Helper()
	q.Prefix = true
	p, err := s.indexReader().Jobs(context.Background(), q)
	s.must(err)
	var got []string
	for _, j := range p.Jobs {
		got = append(got, fmt.Sprintf("%s %d/%d", j.Lock, j.Failures, j.Runs)+strings.Repeat(" running", j.Running)+strings.Repeat(" waiting", j.Waiters))
		if j.NeedsAttention() {
			got[len(got)-1] += "!"
		}
	}
	if text := strings.Join(got, ", "); text != want {
		s.t.Errorf("%+v: got %q, want %q", q, text, want)
	}
	s.checkSummary()
	return p
}

// checkSummary compares the short way to the jobs in trouble with the full list.
func (s *server) checkSummary() {
	s.t.Helper()
	all, err := s.indexReader().Jobs(context.Background(), JobQuery{Prefix: true})
	s.must(err)
	summary, err := s.indexReader().Jobs(context.Background(), JobQuery{Prefix: true, Failed: true, Trouble: true})
	s.must(err)
	want := slices.DeleteFunc(all.Jobs, func(j api.Job) bool { return !j.NeedsAttention() })
	if all.Next == "" && !reflect.DeepEqual(summary.Jobs, want) {
		s.t.Errorf("the summary has %+v, want %+v", summary.Jobs, want)
	}
}

func TestCostOfTheSummaryIgnoresHealthyJobs(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.finish(command("ann", "failed"), 1)
		s.do(command("ann", "failed"))
		waiter := command("bob", "failed")
		waiter.Block = true
		s.do(waiter)
		warned := command("ann", "warned")
		s.do(schema.NoteWarning{Owner: warned.Owner, Fence: s.do(warned).Fence, Turn: 1, Text: "checkpoints fail"})
		silent := command("ann", "silent")
		silent.Autounlock, silent.Process = true, schema.Process{Host: "mute", PID: 7}
		s.do(silent)
		s.do(schema.NoteHosts{Set: []schema.Host{{Origin: silent.Process.Origin(), State: schema.HostSilent, Heard: 1}}})
		const troubled = "failed 1/1 running waiting!, silent 0/0 running!, warned 0/0 running!"
		s.wantJobs(JobQuery{}, troubled)
		const healthy = 2000
		for i := range healthy {
			s.finish(command("ann", fmt.Sprint("healthy/", i)), 0)
			s.do(command("ann", fmt.Sprint("healthy/", i)))
		}
		q := JobQuery{Prefix: true, Failed: true, Trouble: true}
		s.wantJobs(q, troubled)
		allocations := testing.AllocsPerRun(3, func() { _, _ = s.indexReader().Jobs(t.Context(), q) })
		if allocations > healthy/4 {
			t.Errorf("the summary takes %v allocations beside %d healthy jobs", allocations, healthy)
		}
	})
}

func TestJobsHaveTheirLastResultsAlsoAfterARestart(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		s.finish(command("ann", "ci/a"), 1)
		s.wantJobs(JobQuery{}, "ci/a 1/1!")
		s.finish(command("bob", "ci/a"), 0)
		s.finish(command("bob", "db"), 0)
		s.do(schema.Release{Fence: s.do(take("bob", "plain")).Fence})
		s.do(schema.Release{Fence: s.do(command("bob", "undone")).Fence, Exit: schema.ExitNotRun})
		s.do(command("ann", "ci/b"), schema.Break{Locks: []string{"ci/b"}, By: "root"})
		s.do(command("ann", "ci/0"))
		queued := command("bob", "ci/0")
		queued.Block = true
		s.do(queued)
		for _, snapshot := range []int{0, len(s.log), 3} {
			s.wantJobs(JobQuery{}, "ci/0 0/0 running waiting, ci/a 1/2!, ci/b 1/1!, db 0/1")
			s.wantJobs(JobQuery{Lock: []byte("ci/"), After: []byte("ci/a")}, "ci/b 1/1!")
			s.wantJobs(JobQuery{Failed: true}, "ci/a 1/2!, ci/b 1/1!")
			s.wantJobs(JobQuery{User: []byte("bob")}, "ci/a 0/1, db 0/1")
			s.restart(snapshot)
		}
		time.Sleep(3 * time.Hour)
		s.wantJobs(JobQuery{}, "ci/0 0/0 running waiting, ci/a 0/0!, ci/b 0/0!, db 0/0") // the table outlasts the history
	})
}

func TestJobGetsAnExitStatusThatComesAfterItsHold(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		a := command("ann", "a")
		a.Autounlock = true
		fence := s.do(a).Fence
		s.do(schema.ProcessGone{Process: a.Process, Fences: []schema.Fence{fence}})
		s.wantJobs(JobQuery{}, "a 0/1")
		s.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: fence, Exit: schema.Exited(2)})
		s.wantJobs(JobQuery{}, "a 1/1!")
	})
}

func TestOnlyANamedJobGetsADeathThatComesAfterItsHold(t *testing.T) {
	for name, want := range map[string]struct{ unknown, died string }{"export": {"a 0/1!", "a 1/1!"}, "": {"a 0/1", "a 0/1"}} {
		simulate(t, func(_ *testing.T, s *server) {
			a := command("ann", "a")
			a.Autounlock, a.Job.Reports, a.Call = true, false, schema.Call{Name: name, Digest: 1}
			fence := s.do(a).Fence
			s.do(schema.ProcessGone{Process: a.Process, Fences: []schema.Fence{fence}})
			s.wantJobs(JobQuery{}, want.unknown)
			s.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: fence, Exit: schema.ExitDied})
			s.wantJobs(JobQuery{}, want.died)
		})
	}
}

func inPool(user string) schema.Acquire {
	a := command(user, "pool")
	a.Mode, a.Slots = schema.Slots, 4
	return a
}

func TestSuccessInAPoolHidesNoFailure(t *testing.T) {
	shared := command("ann", "pool")
	shared.Mode = schema.Shared
	for _, a := range []schema.Acquire{inPool("ann"), shared} {
		simulate(t, func(t *testing.T, s *server) {
			run := func(n int, status uint8) {
				for range n {
					time.Sleep(time.Millisecond)
					a.Job.Digest++
					s.finish(a, status)
				}
			}
			want := func(text string, open, earlier int) {
				t.Helper()
				for range 2 {
					j := s.wantJobs(JobQuery{Failed: true, Recent: true}, text).Jobs[0]
					if j.OpenFailures != open || j.EarlierFailures != earlier || len(j.Recent) != j.Runs+earlier {
						t.Errorf("got %d open and %d earlier failures in %d records, want %d and %d", j.OpenFailures, j.EarlierFailures, len(j.Recent), open, earlier)
					}
					s.restart(len(s.log)) // the index then gets the latest record first
				}
			}
			run(2, 1)
			run(28, 0)
			want("pool 2/30!", 2, 0)
			run(200, 0)
			want("pool 0/50!", 2, 2)
			run(200, 1)
			run(1, 0)
			want("pool 49/50!", 202, 1)
			s.do(schema.Dismiss{Selection: schema.Selection{Lock: "pool"}})
			want("pool 49/50", 0, 0)
		}, func(c *Config) { c.Age = 48 * time.Hour })
	}
}

func TestLateFailureInABusyPoolIsKept(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		a := inPool("ann")
		a.Autounlock = true
		fence := s.do(a).Fence
		s.do(schema.ProcessGone{Process: a.Process, Fences: []schema.Fence{fence}})
		s.wantJobs(JobQuery{}, "pool 0/1")
		s.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: fence, Exit: schema.Exited(2)})
		for range maxRecent {
			s.finish(inPool("bob"), 0)
		}
		s.wantJobs(JobQuery{}, "pool 0/50!")
	})
}

func TestOnlyARunThatSaysSoContinuesAnother(t *testing.T) {
	request := func(host, user string) schema.Acquire {
		a := command(user, "a")
		a.Owner, a.Process.Host, a.Command, a.Block = host+"_7_"+user, host, "render", true
		a.Job, a.PreemptAfter, a.Notice, a.Failover = schema.Job{Reports: true, Resumes: true}, 1, 1000, 60_000
		return a
	}
	for _, cause := range []schema.Cause{schema.CauseFailover, schema.CauseDrained} {
		for _, restored := range []bool{false, true} {
			simulate(t, func(t *testing.T, s *server) {
				want := func(open int, moved bool, to string) {
					t.Helper()
					p, err := s.indexReader().Jobs(t.Context(), JobQuery{Prefix: true, Recent: true})
					s.must(err)
					j := p.Jobs[0]
					r := j.Recent[len(j.Recent)-1]
					if r.Cause != cause.String() || r.Failed != (cause == schema.CauseFailover) || r.Moved != moved || r.MovedTo != to || j.OpenFailures != open {
						t.Errorf("%v: got %d open failures and %+v, want %d and moved %v to %q", cause, j.OpenFailures, r, open, moved, to)
					}
				}
				holder := func() schema.Fence { return s.m.Holders("a")[0].Fence }
				fence := s.do(request("h1", "ann")).Fence
				s.do(request("h2", "bob"))
				if cause == schema.CauseDrained {
					s.do(schema.Pause{Scope: schema.ScopeHost, Name: "h1"}, schema.Vacate{Host: "h1"}, schema.Release{Fence: fence, Exit: schema.Exited(169)})
				}
				for s.m.Hold(fence) != nil && time.Since(s.born) < time.Hour {
					time.Sleep(10 * time.Second)
					s.do(schema.Tick{})
				}
				want(1, false, "")

				// A job that was saved goes on when it asks again. After a failover, only a restore tells.
				saved, open := cause == schema.CauseDrained, 1
				if saved {
					open = 0
				}
				s.do(request("h3", "ann"))
				want(open, saved, "")
				s.do(schema.Release{Fence: holder(), Exit: schema.Exited(0)})
				want(open, saved, "")
				to := ""
				if restored {
					to = "h3"
					s.do(schema.NoteCheckpoint{Owner: "h3_7_ann", Fence: holder(), Turn: 1, Continues: true})
					want(0, true, to)
				}
				s.do(schema.Release{Fence: holder(), Exit: schema.Exited(0)})
				s.restart(len(s.log))
				want(0, restored, to)
			})
		}
	}
}

func TestSilenceHidesAFailureOnlyForItsTime(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		s.do(schema.Dismiss{Selection: schema.Selection{Lock: "night/", Prefix: true, User: "ann"}, For: 60_000})
		s.finish(command("ann", "night/a"), 1)
		s.finish(command("bob", "night/b"), 1)
		s.wantJobs(JobQuery{}, "night/a 1/1, night/b 1/1!")
		time.Sleep(time.Minute)
		s.wantJobs(JobQuery{}, "night/a 1/1!, night/b 1/1!")
	})
}

func TestScheduleIsOverdueAlsoBeyondTheHistory(t *testing.T) {
	simulate(t, func(_ *testing.T, s *server) {
		a := command("ann", "nightly")
		a.Once = 60_000
		for range 2 {
			s.finish(a, 0)
			time.Sleep(24 * time.Hour)
		}
		s.wantJobs(JobQuery{Failed: true}, "")
		time.Sleep(3 * time.Hour)
		s.wantJobs(JobQuery{Failed: true}, "nightly 0/2!")
		s.finish(command("ann", "nightly"), 0)
		s.wantJobs(JobQuery{Failed: true}, "")
	}, func(c *Config) { c.Age = 10 * time.Minute })
}

func TestJobsOfAGapComeFromAnotherServerLater(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		late := newServer(t)
		s.finish(command("ann", "a"), 1)
		late.install(s.log[1:])
		late.finish(command("ann", "a"), 0)
		if !late.wantJobs(JobQuery{}, "a 0/1").Gaps {
			t.Error("the answer does not mention the gap")
		}
		late.others = []Source{s.Scan}
		late.indexReader().UpdateIndex(t.Context())
		if late.wantJobs(JobQuery{}, "a 1/2").Gaps {
			t.Error("the gap has stayed")
		}
	})
}

// Earlier releases stored no mark for a run.
func TestRecordsOfEarlierReleasesAreRuns(t *testing.T) {
	x := newIndex()
	var p Page
	for _, r := range []Record{{Locks: []string{"a"}, Command: "make", Cause: schema.CauseFailover}, {Locks: []string{"b"}, Exit: schema.Exited(0)}, {Locks: []string{"plain"}}} {
		p.Data = appendRecord(p.Data, Position{}, &r)
	}
	if x.addPage(p, origin); x.all.Len() != 2 || x.failing.Len() != 1 {
		t.Errorf("got %d jobs, of which %d fail; want 2 and 1", x.all.Len(), x.failing.Len())
	}
}

func TestPagesOfJobsNameNoHiddenLock(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		for i := range 250 {
			s.finish(command("ann", fmt.Sprintf("%03d", i)), 0)
		}
		sees := func(locks []string) bool { return locks[0] == "007" || locks[0] == "240" }
		q := JobQuery{Prefix: true, Recent: true}
		for _, want := range []string{"007 007", "240 "} {
			p, err := JobSource(s.indexReader().Jobs).Visible(t.Context(), q, sees, false)
			if s.must(err); len(p.Jobs) != 1 || p.Jobs[0].Lock+" "+p.Next != want {
				t.Fatalf("got %+v, want the job and the cursor %q", p, want)
			}
			q.After = []byte(p.Next)
		}
	})
}

// BenchmarkJobs lists 10 and 1,000 jobs by their prefix, while the history has more and more other names.
func BenchmarkJobs(b *testing.B) {
	s, names := newServer(b), 0
	for _, total := range []int{10_000, 100_000} {
		for ; names < total; names++ {
			s.finish(command("ann", fmt.Sprintf("ci/%06d", names)), uint8(min(names%10, 1)^1))
		}
		s.Flush()
		began := time.Now()
		s.indexReader().UpdateIndex(b.Context())
		b.Logf("the index has caught up with %d names in %v", total, time.Since(began))
		for _, c := range []struct {
			prefix string
			jobs   int
		}{{"ci/00123", 10}, {"ci/001", 1000}} {
			b.Run(fmt.Sprintf("names=%d/answer=%d", total, c.jobs), func(b *testing.B) {
				for b.Loop() {
					p, err := s.indexReader().Jobs(b.Context(), JobQuery{Lock: []byte(c.prefix), Prefix: true})
					if err != nil || len(p.Jobs) != c.jobs {
						b.Fatalf("got %d jobs, %v", len(p.Jobs), err)
					}
				}
			})
		}
	}
}

// A waiter gets the lock in the millisecond in which the failed run ends.
func TestSuccessOfAnotherProgramThatHadWaitedIsAnotherJob(t *testing.T) {
	failure := &api.Record{User: "ann", Job: "db", Command: "backup", Began: 10, Ended: 20}
	if !isOtherSuccess(&api.Record{User: "ann", Job: "db", Command: "vacuum", Began: 20, Ended: 30}, failure) {
		t.Error("the check would not say why the failure is still open")
	}
}
