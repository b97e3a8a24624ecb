package console_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// logged runs a job that reports its output.
func (s site) logged(user, lock, text string, status uint8) schema.Fence {
	a := schema.Acquire{Owner: "h_1_" + user, Locks: []string{lock}, Process: schema.Process{Host: "h", PID: 1}, Extras: schema.Extras{Record: true, Command: "sh private.sh"}}
	fence := s.Apply(a).Fence
	o := schema.Output{Owner: a.Owner, Locks: a.Locks, Fence: fence, Path: "/" + text}
	s.Apply(o)
	s.Advance(time.Second)
	o.Ended, o.Size, o.Tail = true, uint64(len(text)), text
	s.Apply(o)
	s.Apply(schema.Release{Fence: fence, Exit: schema.Exited(status)})
	return fence
}

func TestPagesShowFailedJobsAndTheirOutputAsText(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:admin"}})
	s.Backdate(time.Hour)
	s.logged("ann", "backup", "fine", 0)
	s.check("/", "", "verdict green", "!need attention")
	first := s.logged("ann", "nightly", "<script>\x1b]0;title\a\xff", 3)
	s.logged("ann", "nightly", "second", 4)
	s.logged("ann", "hr/pay", "hidden", 1)
	s.check("/console/hosts", "", "verdict amber", "the job nightly needs attention", "on the first page", "!lockctl jobs")
	s.check("/", "", "Jobs that need attention", ">nightly<", "exit 4", "!backup", "!hr/pay")
	s.check("/console/jobs", "", ">nightly<", `class="failed"`, `class="failed"`, "2 of the last 2 runs failed", ">backup<", `class="succeeded"`, "!hr/pay")
	s.check("/console/jobs?show=failed", "", ">nightly<", "!backup")
	s.check("/v1/jobs?recent=1", "", "nightly", "!hr/pay", "!private.sh")
	ann := s.Token(keys.Reader)
	s.check("/console/job?name=nightly", ann, "exit 4", "second")
	s.check(fmt.Sprint("/console/job?name=nightly&fence=", first), ann, `&lt;script&gt;\x1b]0;title\a\xff`, "!<script>", "!\x1b")
	s.check("/console/job?name=hr/pay", ann, "no such run", "!/hidden")
}

func TestRefusedOutputAdvisesNoSecondSignIn(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	s.logged("bob", "a", "text", 1)
	s.check("/console/job?name=a", s.Token(keys.Operator), "You are ann, so ask bob or an administrator.", "!or sign in")
}

func TestListsTellOpenFailuresFromPastOnes(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	s.logged("ann", "nightly", "text", 1)
	s.check("/", "", `data-label="Last result"><a href="./console/job?name=nightly&amp;fence=`, ">failed</a>", " ago")
	s.logged("ann", "nightly", "text", 0)
	s.check("/console/jobs?show=failed", "", "even if a later run has succeeded", ">nightly</a></td>", "exit 0", "1 of the last 2 runs failed")
	s.check("/console/jobs", "", "!even if a later run")
}

func TestPagesAndRoutesAgreeOnPoolsAndMovedJobs(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	request := func(host, lock string) schema.Acquire {
		return schema.Acquire{Owner: host + "_1_ann", Locks: []string{lock}, Block: true, Process: schema.Process{Host: host, PID: 1}, Extras: schema.Extras{Record: true, Command: "work"}, Job: schema.Job{Reports: true}}
	}
	s.Apply(schema.SetSlots{Lock: "gpu", Count: 4})
	for i, status := range []uint8{1, 1, 0} {
		a := request("h1", "gpu")
		a.Terms, a.Job.Digest = &schema.Terms{Take: 1}, uint64(i+1)
		s.Apply(schema.Release{Fence: s.Apply(a).Fence, Exit: schema.Exited(status)})
	}
	a := request("h1", "render")
	a.Failover, a.Job.Resumes = 60_000, true
	s.Apply(a)
	a = request("h2", "render")
	a.Job.Resumes = true
	s.Apply(a)
	a = request("h3", "left")
	a.Movable, a.Notice = true, 1000
	s.Advance(time.Second)
	fence := s.Apply(a).Fence
	s.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "h3"})
	s.Apply(schema.Vacate{Host: "h3"})
	s.Apply(schema.Release{Fence: fence, Exit: schema.Exited(169)})
	for range 30 {
		s.Advance(10 * time.Second)
	}
	s.check("/", "", "3 jobs need attention", ">render<", ">gpu<", "ann, work", "and 1 more of jobs without a name")
	s.Apply(schema.NoteCheckpoint{Owner: "h2_1_ann", Fence: fence + 1, Turn: 1, Continues: true})
	s.check("/", "", "2 jobs need attention", ">left<", ">gpu<", "!job?name=render")
	s.check("/console/jobs", "", ">render<", "1 running", "failed over, continued on h2")
	s.check("/console/job?name=render", "", ">failed over, continued on h2</b>")
	s.check("/v1/history?lock=render", "", `"failed"`, "moved_to")
	s.check("/v1/history?failed=1", "", `"render"`, `"left"`, `"gpu"`)
	s.check("/v1/output?lock=render", s.Token(keys.Reader), `"failed"`, "moved_to")
	s.Apply(schema.Dismiss{Selection: schema.Selection{Prefix: true}})
	s.check("/", "", "verdict green")
}

func TestNamedJobsStandBeforeExperiments(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	run := func(lock, name string, digest uint64, status uint8) {
		a := schema.Acquire{Owner: "h_1_ann", Locks: []string{lock}, Extras: schema.Extras{Record: true, Command: "work"}, Call: schema.Call{Name: name, Digest: digest}}
		s.Apply(schema.Release{Fence: s.Apply(a).Fence, Exit: schema.Exited(status)})
		s.Advance(time.Second)
	}
	run("gpu", "ci", 9, 1)
	for _, lock := range []string{"gpu", "cpu"} {
		for i, status := range []uint8{1, 1, 1, 0} {
			run(lock, "", uint64(1+i), status)
		}
	}
	for _, path := range []string{"/", "/console/jobs"} {
		s.check(path, "", ">gpu<", "job ci", "and 2 more of jobs without a name", ">cpu<", "and 2 more of jobs without a name")
		_, body := s.get(path, "")
		if strings.Count(body, "ann, work") != 3 || strings.Count(body, "not the same job") != 1 {
			t.Errorf("%s should have three failures and one hint: %s", path, body)
		}
	}
	s.check("/v1/jobs?named=1", "", `"gpu"`, "!cpu")
	s.check("/metrics", "", `failures{lock="gpu",named="false",user="ann"} 3`, `failures{lock="gpu",named="true",user="ann"} 1`)
}

func TestAnotherUserReadsNoOutputThroughAnyRoute(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	const secret = "hunter2"
	fence := s.logged("bob", "a", secret, 1)
	s.logged("ann", "b", "mine", 1)

	text, err := os.ReadFile("../../../docs/openapi.json")
	nodetest.Must(t, err)
	var doc struct{ Paths map[string]map[string]any }
	nodetest.Must(t, json.Unmarshal(text, &doc))
	if len(doc.Paths) == 0 {
		t.Fatal("the description of the API has no paths")
	}
	paths := strings.Fields("/ /console/lock /console/search /console/pools /console/hosts /console/host /console/graph /console/jobs /console/job")
	for path, methods := range doc.Paths {
		// The fake node has no answer for these. They come from the table, which never has the output.
		if methods["get"] != nil && !strings.Contains("/v1/events /v1/why /v1/service /v1/hosts /readyz", path) {
			paths = append(paths, path)
		}
	}
	for _, token := range []string{"", s.Token(keys.Reader), s.Token(keys.Operator)} {
		for _, path := range paths {
			for _, query := range []string{"", "lock=a&name=a", "lock=b&name=b&fence=%d", "lock=a&name=a&fence=%d&user=bob&failed=1&recent=1&outputs=1", "prefix=a&q=a&recent=1"} {
				target := path + "?" + strings.ReplaceAll(query, "%d", fmt.Sprint(fence))
				if _, body := s.get(target, token); strings.Contains(body, secret) {
					t.Errorf("%s shows the output of another user: %s", target, body)
				}
			}
		}
		if code, body := s.get("/v1/output?lock=a", token); code != 403 {
			t.Errorf("got %d %s, want 403", code, body)
		}
	}
	s.check("/v1/output?lock=b", s.Token(keys.Reader), "mine")
	for _, path := range []string{"/v1/output?lock=a", "/console/job?name=a"} {
		s.check(path, s.Token(keys.Admin), secret)
	}
}
