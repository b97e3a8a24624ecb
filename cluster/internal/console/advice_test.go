package console_test

import (
	"fmt"
	"html"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func declaredRemedies(t *testing.T) (kinds []string) {
	source, err := os.ReadFile("../../api/advice.go")
	for _, m := range regexp.MustCompile(`(?m)^\s*(?:const )?Remedy\w+ += "(.*?)"`).FindAllSubmatch(source, -1) {
		kinds = append(kinds, string(m[1]))
	}
	if len(kinds) == 0 {
		t.Fatalf("found no remedy, error %v", err)
	}
	return kinds
}

func stuckHold(standing schema.Standing, d schema.Detail) health.Facts {
	h := &schema.Hold{Fence: 7, Locks: []string{"db"}, Process: schema.Process{Host: "w1"}, Detail: &d}
	return health.Facts{Holds: health.Holds{Findings: []schema.Finding{{Hold: h, Standing: standing}}}}
}

// commandOf returns lockctl's words for a remedy in these problems, or "".
func commandOf(kind string, problems []api.Problem) string {
	for _, p := range problems {
		if p.Phrases == nil {
			continue
		}
		for _, phrase := range slices.Concat(p.Phrases.Text, p.Phrases.Do) {
			if phrase.Remedy == kind && strings.Contains(p.Text+p.Do, phrase.Text) {
				return phrase.Text
			}
		}
	}
	return ""
}

func TestEachRemedyHasACommandAndAButton(t *testing.T) {
	s := serve(t)
	silent := api.Host{Name: "w 1", State: api.HostSilent, Holds: 2}
	frozen := []*schema.Order{{Action: "fsfreeze", State: schema.OrderFrozen, Frozen: 1}}
	stranded := stuckHold(schema.StandingStranded, schema.Detail{Stranded: true})
	type example struct {
		facts health.Facts
		want  string
	}
	examples := map[string][]example{
		api.RemedyBreak:    {{stuckHold(schema.StandingCutShort, schema.Detail{}), "press Break; lockersh"}},
		api.RemedyBreakNow: {{stranded, "press Break now"}},
		api.RemedyForget: {
			{health.Facts{Hosts: []api.Host{silent}}, "administrator can press Forget on the page of hosts<"},
			{health.Facts{Hosts: []api.Host{{Name: "w1", State: api.HostUnwatched, Holds: 1, Unwatched: 1}}}, "can press Forget on the page of hosts<"},
		},
		api.RemedyForgetSilent: {{health.Facts{Hosts: []api.Host{{Name: "w1", State: api.HostSilent, Holds: 2, Overdue: 2}}}, "can press Forget on the page of hosts, beside the hosts that"}},
		api.RemedyResume:       {{health.Facts{Table: health.Table{Pauses: make(schema.Pauses, 1)}}, "an operator can press Resume there"}},
		api.RemedyResumeHost:   {{health.Facts{Table: health.Table{InheritedDrains: []string{"w1"}}}, "an operator can press Resume on the first page;"}},
		api.RemedyThaw:         {{health.Facts{Table: health.Table{Now: 4_000_000, Orders: frozen}}, "an administrator can press Thaw"}},
		api.RemedyFindHold:     {{stranded, `Lock: <a href="../console/lock?name=db"`}},
		api.RemedyListHosts:    {{health.Facts{Hosts: slices.Repeat([]api.Host{silent}, 6)}, "check the network; an operator or administrator can press Forget"}},
	}
	for _, kind := range declaredRemedies(t) {
		if len(examples[kind]) == 0 {
			t.Errorf("the remedy %s has no example", kind)
		}
		for _, e := range examples[kind] {
			agent := health.Facts{AtLeader: e.facts.Problems()}
			for _, problems := range [][]api.Problem{e.facts.Problems(), agent.Problems()} {
				command := commandOf(kind, problems)
				if !strings.Contains(command, "lockctl ") {
					t.Fatalf("the remedy %s has the words %q in %+v, want a command of lockctl", kind, command, problems)
				}
				s.With(func(f *consoletest.Facts) { f.Status.Problems = problems })
				for _, role := range []string{keys.Reader, keys.Operator} {
					s.check("/console/hosts", s.Token(role), e.want, "!"+html.EscapeString(command), "!lockctl resume", "!lockctl forget", "!lockctl break", "!thaw", "!can ask")
				}
			}
		}
	}
}

func TestAStuckHoldNamesItsLockOnlyToViewersWhoMayListIt(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "db", List: []string{"role:operator"}})
	for _, standing := range []schema.Standing{schema.StandingStranded, schema.StandingStopped, schema.StandingOverdue} {
		facts := stuckHold(standing, schema.Detail{Stranded: standing == schema.StandingStranded})
		s.With(func(f *consoletest.Facts) { f.Status.Problems = facts.Problems() })
		s.check("/console/jobs", s.Token(keys.Operator), ">db</a>", "!has that hold")
		s.check("/console/jobs", s.Token(keys.Reader), "w1", "!>db<")
		s.check("/v1/status", s.Token(keys.Reader), "w1", `!"db"`)
	}
}

func TestOnlyAKnownRemedyBecomesAButton(t *testing.T) {
	s := serve(t)
	const do = "run lockctl break --now --fence 7"
	for name, phrases := range map[string]*api.ProblemPhrases{
		"an older node":           nil,
		"a newer node":            {Do: []api.Phrase{{Text: do, Remedy: "future"}}},
		"phrases of another text": {Do: []api.Phrase{{Text: "run lockctl break --fence 7", Remedy: api.RemedyBreak}}},
	} {
		t.Log(name)
		s.With(func(f *consoletest.Facts) {
			f.Status.Problems = []api.Problem{{Severity: api.Warning, Text: "a hold is stuck", Do: do, Phrases: phrases}}
		})
		s.check("/console/hosts", s.Token(keys.Operator), "a hold is stuck", do, "!press Break")
	}
}

func TestANameThatLooksLikeAdviceStaysAsItIs(t *testing.T) {
	s := serve(t)
	job := jobWithNotice("a")
	s.Apply(job)
	s.Apply(schema.Break{Locks: job.Locks, By: "use --now", Wary: true})
	s.check("/console/lock?name=a", s.Token(keys.Operator), "broken by use --now")
}

// strand leaves the hold of a job with only a container.
func (s site) strand(job schema.Acquire) schema.Fence {
	job.Autounlock = true
	fence := s.Apply(job).Fence
	s.Apply(schema.NoteOutside{Owner: job.Owner, Fence: fence, Turn: 1, Text: "container db"})
	s.Apply(schema.ProcessGone{Process: job.Process, Fences: []schema.Fence{fence}})
	return fence
}

func TestAStuckJobNamesItsButton(t *testing.T) {
	s := serve(t)
	s.strand(jobWithNotice("a"))
	s.check("/console/jobs", s.Token(keys.Operator), "container db may still run", "and then press Break now", "!--now")
}

// The table refuses a plain break of these holds, in words for lockctl.
func TestOutcomeOfARefusedBreakSaysWhatHelps(t *testing.T) {
	s := serve(t)
	saved := s.Apply(jobWithNotice("saved")).Fence
	s.Apply(schema.Suspend{Fence: saved, By: "root", Context: "job.ckpt", ContextID: "1"})
	for lock, c := range map[string]struct {
		fence schema.Fence
		want  string
	}{
		"stranded": {s.strand(jobWithNotice("stranded")), "and then press Break now"},
		"saved":    {saved, "may still run on w1: press Break again later"},
	} {
		s.check(fmt.Sprintf("/console/outcome?of=break&name=%s&id=%d", lock, c.fence), s.Token(keys.Operator), "stuck", c.want, "!--now")
	}
}
