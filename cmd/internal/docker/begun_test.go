package docker

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// fakeEngine answers each path with a text, and any other with 404.
type fakeEngine struct {
	socket  string
	answers sync.Map
}

func newFakeEngine(t *testing.T, isPodman bool) *fakeEngine {
	dir, err := os.MkdirTemp("", "engine") // the path of t.TempDir may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	e := &fakeEngine{socket: dir + "/s"}
	l, err := net.Listen("unix", e.socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if isPodman {
			w.Header().Set("Libpod-Api-Version", "5")
		}
		text, found := e.answers.Load(q.URL.Path)
		if q.URL.Path == "/events" && q.URL.Query().Has("until") == isPodman {
			return // Podman cuts its list off at an end, and Docker would never finish without one
		}
		if !found {
			w.WriteHeader(http.StatusNotFound)
		} else if text == "" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		fmt.Fprint(w, text)
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return e
}

var clientStart = time.Date(2030, 1, 1, 0, 0, 0, 5e8, time.UTC)

// box describes a container. By default it runs, and was made in the foreground after clientStart.
type box struct {
	name, image, state, project, service, oneOff, exec string
	madeBefore, startedBefore, detached                bool
}

func (e *fakeEngine) have(boxes ...box) {
	when := func(before bool) time.Time {
		if before {
			return clientStart.Add(-time.Millisecond)
		}
		return clientStart.Add(time.Millisecond)
	}
	var list []entry
	for _, b := range boxes {
		id := fmt.Sprintf("%x", b.name)
		list = append(list, entry{id, []string{"/" + b.name}, map[string]string{projectLabel: b.project, serviceLabel: b.service, oneOffLabel: b.oneOff}, when(b.madeBefore).Unix()})
		d := Details{ID: id, Name: "/" + b.name, Created: when(b.madeBefore).Format(time.RFC3339Nano)}
		d.State.Status, d.State.StartedAt = b.state, when(b.startedBefore).Format(time.RFC3339Nano)
		d.State.Running, d.State.Restarting = b.state == "", b.state == "restarting"
		d.Config.Image, d.Config.AttachStdout = b.image, !b.detached
		if b.exec != "" {
			d.ExecIDs = []string{id}
			e.answers.Store("/exec/"+id+"/json", fmt.Sprintf(`{"ID": %q, "Running": true, "OpenStdout": %v, "ProcessConfig": {"entrypoint": %q}}`, id, !b.detached, b.exec))
		}
		text, _ := json.Marshal(d)
		e.answers.Store("/containers/"+id+"/json", string(text))
	}
	text, _ := json.Marshal(list)
	e.answers.Store("/containers/json", string(text))
}

func (e *fakeEngine) request(action Action, args string) Request {
	return Request{Action: action, Socket: e.socket, Names: NamesIn(strings.Fields(args)), Since: clientStart.UnixMilli()}
}

func TestOnlyWorkThatMayBeTheClientsCounts(t *testing.T) {
	const events = `{"Action": "create", "Actor": {"ID": "61"}} {"Action": "attach", "Actor": {"ID": "61"}} {"Action": "create", "Actor": {"ID": "78"}}
		{"Action": "create", "Actor": {"ID": "63"}} {"Action": "attach", "Actor": {"ID": "79"}}`
	for name, c := range map[string]struct {
		action   Action
		args     string
		isPodman bool
		boxes    []box // those count whose name is not x, y or z
	}{
		"states": {Run, "job", false, []box{
			{name: "a", image: "job"}, {name: "b", image: "job", state: "restarting"}, {name: "c", image: "job", state: "removing"}, {name: "x", image: "job", state: "exited"},
		}},
		"neighbours": {Run, "--rm -e A=b hub:5000/team/job:1 work", false, []box{
			{name: "a", image: "hub:5000/team/job@sha256:12"}, {name: "x", image: "other"}, {name: "y", image: "job", detached: true}, {name: "z", image: "job", madeBefore: true},
		}},
		"too many names": {Run, strings.Repeat("word ", maxNames), false, []box{{name: "a", image: "job"}}},
		"podman":         {Run, "job", true, []box{{name: "a", image: "alias", detached: true}, {name: "b"}, {name: "x"}, {name: "y", madeBefore: true}}},
		"start":          {Start, "-a a 62", false, []box{{name: "a", madeBefore: true, detached: true}, {name: "b"}, {name: "x"}}},
		"wait":           {Join, "a y", false, []box{{name: "a", detached: true}, {name: "x"}, {name: "y", startedBefore: true}}},
		"exec": {Exec, "a web y z vacuum", false, []box{
			{name: "a", exec: "vacuum", startedBefore: true},
			{name: "b", service: "web", exec: "a program"},
			{name: "x", exec: "vacuum"},
			{name: "y", exec: "bash"},
			{name: "z", exec: "vacuum", detached: true},
		}},
		"compose run": {ComposeRun, "--rm migrate", false, []box{
			{name: "a", service: "migrate", oneOff: "True"}, {name: "y", service: "db", oneOff: "False"}, {name: "z", service: "tests", oneOff: "True"},
		}},
		"compose up": {ComposeUp, "", false, []box{
			{name: "a", service: "web"},
			{name: "b", service: "db", madeBefore: true},
			{name: "c", service: "hidden"},
			{name: "x", project: "other", service: "proxy"},
			{name: "y"},
			{name: "z", project: "other", service: "db", startedBefore: true},
		}},
		"compose up waits for a dependency": {ComposeUp, "tests", false, []box{
			{name: "c", service: "db"}, {name: "y", service: "tests", state: "created"}, {name: "x", project: "other", service: "proxy"},
		}},
	} {
		e := newFakeEngine(t, c.isPodman)
		e.have(c.boxes...)
		e.answers.Store("/events", events)
		work, err := e.request(c.action, c.args).Begun(t.Context())
		var got, want []string
		for _, w := range work {
			got = append(got, w.Name[len(w.Name)-1:])
		}
		for _, b := range c.boxes {
			if b.name < "x" {
				want = append(want, b.name)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", name, got, err, want)
		}
	}
}

func TestWorkEndsOnlyOnEvidence(t *testing.T) {
	e := newFakeEngine(t, false)
	r := e.request(Exec, "a vacuum")
	_, err := r.Begun(t.Context())
	if err == nil {
		t.Error("a server without a list of containers counts as an idle engine")
	}
	e.have(box{name: "a", exec: "vacuum"})
	work, _ := r.Begun(t.Context())
	for _, step := range []struct {
		what  string
		do    func()
		runs  int
		fails bool
	}{
		{"nothing has changed", func() {}, 1, false},
		{"the engine fails", func() { e.answers.Store("/exec/61/json", "") }, 1, true},
		{"the exec has ended", func() { e.answers.Store("/exec/61/json", `{"ID": "61"}`) }, 0, false},
		{"the engine has forgotten the exec", func() { e.answers.Delete("/exec/61/json") }, 1, false},
		{"its container is gone too", func() { e.answers.Delete("/containers/61/json") }, 0, false},
	} {
		step.do()
		rest, err := r.StillRunning(t.Context(), work)
		if len(rest) != step.runs || step.fails != (err != nil) {
			t.Errorf("%s: got %v, %v", step.what, rest, err)
		}
	}
}

func FuzzOnlyASuccessIsDecoded(f *testing.F) {
	f.Add("HTTP/1.0 200 OK\r\nLibpod-Api-Version: 5\r\n\r\n{\"Running\": true}")
	f.Add("HTTP/1.0 500 Internal Server Error\r\n\r\n{}")
	f.Fuzz(func(t *testing.T, answer string) {
		err := new(inquiry).read(strings.NewReader(answer), func(in *json.Decoder) error { return in.Decode(new(Details)) })
		if err == nil && !strings.Contains(answer, " 200") {
			t.Errorf("%q counts as an answer", answer)
		}
	})
}
