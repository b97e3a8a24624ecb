package console_test

import (
	"fmt"
	"html"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func TestButtonsFollowTheRulesOfAccess(t *testing.T) {
	rule := access.Rule{Prefix: "prod/", Break: []string{}}
	s := serve(t, rule)
	s.Take("bob", "w1", 1, "open")
	s.Take("bob", "w2", 2, "prod/db")
	s.Apply(schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "w1"}, State: schema.HostSilent}, {Origin: schema.Origin{Host: "w2"}, State: schema.HostSilent}}})
	s.Apply(schema.Pause{Scope: schema.ScopePrefix, Name: "pro", By: "root"})
	_, agent := serveAgent(t, s.Node, rule)
	button := regexp.MustCompile(`data-title="([^"]*)"`)
	for path, want := range map[string][3]string{ // for a reader, an operator and an administrator
		"/console/lock?name=open":    {"", "Pause lock open;Break now open;", "Pause lock open;Break now open;"},
		"/console/lock?name=prod/db": {"", "", "Pause lock prod/db;Resume locks that begin with pro;Break now prod/db;"},
		"/console/host?name=w2":      {"", "Drain host w2;", "Drain host w2;Forget w2;Break now prod/db;"},
		"/console/hosts?sort=name":   {"", "Forget w1;", "Forget w1;Forget w2;"},
		"/":                          {"", "Break now open;", "Resume locks that begin with pro;Break now prod/db;Break now open;"},
	} {
		for i, role := range []string{keys.Reader, keys.Operator, keys.Admin} {
			for _, node := range []site{s, agent} {
				_, page := node.get(path, node.Token(role))
				var got strings.Builder
				for _, m := range button.FindAllStringSubmatch(page, -1) {
					got.WriteString(html.UnescapeString(m[1]) + ";")
				}
				if got.String() != want[i] || strings.Contains(page, "Read-only") != (role == keys.Reader) {
					t.Errorf("%s offers the role %s %q, want %q, and only a reader is read-only", path, role, got.String(), want[i])
				}
			}
		}
	}
	if n := s.Access.Refusals(access.Permission); n != 0 {
		t.Errorf("the pages have counted %d refusals", n)
	}
}

func TestSlotsOfAPoolOfferBreak(t *testing.T) {
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 3})
	s.Reserve("bob", "gpu", 1, "demo", time.Hour)
	s.Apply(take("carol", 1, "gpu"))
	s.check(pools, s.Token(keys.Operator), "slot 0", "Break the hold of bob on slot 0 of gpu", "slot 1", "Break the hold of carol on slot 1 of gpu", "slot 2")
	s.check(pools, s.Token(keys.Reader), "bob", "carol", "!Break")
}

func TestBreakNamesTheViewerAsOtherActionsDo(t *testing.T) {
	s := serve(t)
	s.Take("bob", "w1", 1, "a")
	_, agent := serveAgent(t, s.Node)
	for _, node := range []site{s, agent} {
		node.check("/console/lock?name=a", node.Token(keys.Operator), html.EscapeString(`"by":"ann@127.0.0.1"`))
	}
}

func TestResumeSaysWhatHasResumed(t *testing.T) {
	s := serve(t)
	s.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "w1", By: "root"})
	s.check("/", s.Token(keys.Operator), `data-done="Grants for host w1 have resumed`)
}

func TestOutcomeOfABreakFollowsItsHold(t *testing.T) {
	s := serve(t)
	job := jobWithNotice("a")
	fence := s.Apply(job).Fence
	outcome, operator := fmt.Sprint("/console/outcome?of=break&name=a&id=", fence), s.Token(keys.Operator)
	s.check(outcome, operator, "untouched", "is not broken")
	s.Apply(schema.Break{Locks: job.Locks, By: "ann", Wary: true})
	s.Advance(4 * time.Second)
	s.check(outcome, operator, "pending", "a is still held: its job should be gone within 16 s, including any time to kill it")
	s.check("/console/lock?name=a", operator, "within 16s, including any time to kill it")
	s.Advance(17 * time.Second)
	s.check(outcome, operator, "stuck", "a is still held: end pid 7 on w1, or press Break now")
	s.check("/console/lock?name=a", operator, "press Break now, and", "!--now", "!ask an operator")
	s.check("/console/lock?name=a", s.Token(keys.Reader), "ask an operator to press Break now, and", "!--now")
	s.Apply(schema.Release{Fence: fence, Exit: schema.Exited(137)})
	s.check(outcome, operator, "done", "its job has ended. a is free")

	fence = s.Apply(job).Fence
	s.Apply(schema.Break{Locks: job.Locks, By: "ann", Now: true})
	s.Take("bob", "w2", 1, "a")
	s.check(fmt.Sprint("/console/outcome?of=break&name=a&id=", fence), operator, "unproven", "may still run", "a is held by bob on w2 pid 1")
}

// outcomeOfBreak returns the address that the button of a hold follows.
func (s site) outcomeOfBreak(lock string, fence schema.Fence) string {
	s.t.Helper()
	_, page := s.get("/console/lock?name="+lock, s.Token(keys.Operator))
	m := regexp.MustCompile(fmt.Sprintf(`data-subject="hold %d"[^>]* data-outcome="\.+([^"]*)"`, fence)).FindStringSubmatch(page)
	if m == nil {
		s.t.Fatalf("the hold with fence %d has no button:\n%s", fence, page)
	}
	return html.UnescapeString(m[1])
}

func TestABrokenJobHasEndedOnlyWithEvidence(t *testing.T) {
	job := jobWithNotice("a")
	job.Autounlock = true
	forget := func(f schema.Fence) schema.Command {
		return schema.Forget{Origins: []schema.Origin{job.Process.Origin()}, Fence: f, By: "root"}
	}
	force := func(f schema.Fence) schema.Command { return schema.Break{Fence: f, By: "root", Now: true} }
	status := func(f schema.Fence) schema.Command {
		return schema.Release{Owner: job.Owner, Locks: job.Locks, Fence: f, Exit: schema.Exited(143)}
	}
	release := func(f schema.Fence) schema.Command { return schema.Release{Fence: f} }
	death := func(f schema.Fence) schema.Command {
		return schema.ProcessGone{Process: job.Process, Fences: []schema.Fence{f}}
	}
	type steps = []func(schema.Fence) schema.Command
	mayRun := []string{`"unproven"`, "may still run", "a is free"}
	for name, c := range map[string]struct {
		steps steps
		want  []string
	}{
		"forget":      {steps{forget}, mayRun},
		"force":       {steps{force}, mayRun},
		"time":        {nil, mayRun},
		"status":      {steps{status}, []string{`"done"`, "its job has ended"}},
		"late status": {steps{force, status}, []string{`"done"`, "its job has ended"}},
		"release":     {steps{release}, []string{`"done"`, "has ended or released it"}},
		"death":       {steps{death}, []string{`"done"`, "has ended or released it"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t)
			fence := s.Apply(job).Fence
			outcome := s.outcomeOfBreak("a", fence)
			s.Apply(schema.Break{Fence: fence, By: "ann"})
			for _, step := range c.steps {
				s.Apply(step(fence))
			}
			for range 40 {
				s.Advance(10 * time.Second)
			}
			s.check(outcome, s.Token(keys.Operator), c.want...)
		})
	}
}

func TestABrokenReservationAnswersForItsGuests(t *testing.T) {
	s := serve(t)
	for isForced, want := range map[bool]string{false: `"done","text":"The hold is over. a is free.`, true: "a job that ran inside it may still run"} {
		ticket, guest := s.Reserve("bob", "a", 0, "demo", time.Hour), jobWithNotice("a")
		guest.Terms = &schema.Terms{Ticket: ticket}
		fence := s.Apply(guest).Fence
		s.check("/console/lock?name=a", s.Token(keys.Operator), "jobs that run inside it are broken too")
		outcome := s.outcomeOfBreak("a", ticket.Fence)
		s.Apply(schema.Break{Fence: ticket.Fence, By: "ann", Now: isForced})
		if !isForced {
			s.Apply(schema.Release{Fence: fence, Exit: schema.Exited(143)})
		}
		s.check(outcome, s.Token(keys.Operator), want)
	}
}

func TestDismissRefusesABadListOfFailures(t *testing.T) {
	s := serve(t)
	for _, rest := range []string{`"failures":"x"`, `"failures":"1,"`, `"failures":"1","prefix":true`, `"failures":"1","for_ms":5`, `"failures":"1` + strings.Repeat(",1", 50) + `"`} {
		visit(t, s.web.URL+"/v1/dismiss", s.Token(keys.Operator), `{"lock":"a",`+rest+"}", http.StatusBadRequest)
	}
}

func jobWithNotice(lock string) schema.Acquire {
	return schema.Acquire{
		Owner: "w1_7_bob", Locks: []string{lock}, Process: schema.Process{Host: "w1", PID: 7},
		Extras: schema.Extras{Record: true, Command: "work", Notice: 20_000, Failover: 300_000},
	}
}

func TestOutcomesRevealNoHiddenLock(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "secret", List: []string{}})
	fence := s.Apply(jobWithNotice("secret")).Fence
	s.Apply(schema.Break{Locks: []string{"secret"}, By: "root", Wary: true})
	s.check(fmt.Sprint("/console/outcome?of=break&name=secret&id=", fence), s.Token(keys.Operator), "hides", "!held", "!free")
	s.check("/console/outcome?of=forget&name=w1", s.Token(keys.Operator), "that you may see", "!secret")

	s.Apply(schema.Acquire{Owner: "bob", Locks: []string{"a", "secret2"}, Choice: schema.All})
	s.check("/console/outcome?of=break&name=a&id=999", s.Token(keys.Operator), "The hold is over", "!free", "!bob")
}

func TestAThawIsDoneOnlyIfEachNodeHasReportedIt(t *testing.T) {
	s := serve(t)
	for node, want := range map[api.OrderNode][]string{
		{Node: "db1", State: "thawed", Cause: "asked"}: {"done", "db1 is thawed"},
		{Node: "db1", State: "thawed", Cause: "gone"}:  {"stuck", "check its host", "!is thawed"},
		{Node: "db1", State: "unknown"}:                {"stuck", "check its host"},
	} {
		s.With(func(f *consoletest.Facts) {
			f.Orders = []api.OrderInfo{{ID: 7, State: api.OrderClosed, Nodes: []api.OrderNode{node}}}
		})
		s.check("/console/outcome?of=thaw&id=7", s.Token(keys.Admin), want...)
	}
}

func TestOnlyNavigationsStayOutOfTheAuditLog(t *testing.T) {
	n := consoletest.NewWith(t, access.Config{HTTPPrivate: true})
	web := n.Server()
	port := web.Config.Handler
	web.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Via", "1.1 proxy")
		port.ServeHTTP(w, r)
	})
	web.Start()
	s := site{n, t, web}
	for path, want := range map[string]uint64{"/": 0, "/console/search?q=a": 0, "/v1/locks": 1, "/console/changes": 1, "/console/outcome?of=thaw": 1} {
		before := n.Access.Refusals(access.Plaintext)
		code, page := s.get(path, "")
		got := n.Access.Refusals(access.Plaintext) - before
		if code != http.StatusForbidden || got != want || strings.Contains(page, "lock1") {
			t.Errorf("%s: got %d and %d refusals, want 403 and %d, without the node's name:\n%s", path, code, got, want, page)
		}
	}
}
