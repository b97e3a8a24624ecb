package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/testwait"
)

// bench is a relay in front of a mock engine, whose containers ignore all signals but KILL. Package
// systest has the tests with real engines.
type bench struct {
	*relay
	t         *testing.T
	states    sync.Map // by name: "running", "paused", or ""
	signals   chan string
	slowStart chan struct{} // the start of the container "slow" sends, and then receives
}

func newBench(t *testing.T) *bench {
	dir, err := os.MkdirTemp("", "relay") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	b := &bench{t: t, signals: make(chan string, 8), slowStart: make(chan struct{})}
	b.relay, _ = newRelay(docker.Setup{Dir: dir, Engine: dir + "/engine", Grace: time.Hour, Pause: true})
	l, err := net.Listen("unix", b.setup.Engine)
	if err != nil {
		t.Fatal(err)
	}
	go http.Serve(l, b)
	t.Cleanup(func() {
		b.change(func() { clear(b.Work) })
		l.Close()
		os.RemoveAll(dir)
	})
	return b
}

func (b *bench) state(name string) any {
	state, _ := b.states.LoadOrStore(name, "")
	return state
}

func (b *bench) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	parts := strings.Split(q.URL.Path+"//", "/")
	switch name, verb, state := parts[2], parts[3], b.state(parts[2]); {
	case state == "broken":
		http.Error(w, `{"message": "out of order"}`, http.StatusInternalServerError)
	case verb == "start" && name == "slow":
		b.slowStart <- struct{}{}
		<-b.slowStart
		fallthrough
	case verb == "start" || verb == "unpause":
		b.states.Store(name, "running")
	case verb == "pause" && state == "paused":
		w.WriteHeader(http.StatusConflict)
	case verb == "pause":
		b.states.Store(name, "paused")
	case verb == "kill" && q.FormValue("signal") != "":
		b.signals <- name + " " + q.FormValue("signal")
	case verb == "kill":
		b.states.Store(name, "")
	case parts[1] == "exec":
		fmt.Fprintf(w, `{"ContainerID": "db", "Running": %v, "ExitCode": 0}`, state != "")
	default:
		fmt.Fprintf(w, `{"Id": %q, "Name": "/%[1]s", "State": {"Running": %v, "Paused": %v}, "Config": {"StopSignal": "SIGQUIT"}}`, name, state != "", state == "paused")
	}
}

// job makes requests as the job would, and returns the first error.
func (b *bench) job(object string, verbs ...string) error {
	for _, verb := range verbs {
		q, _ := http.NewRequest(http.MethodPost, "http://docker/"+object+"/"+verb, strings.NewReader(fmt.Sprintf(`{"Detach": %v}`, object == "exec/detached")))
		answer, err := b.RoundTrip(q)
		if err != nil {
			return err
		}
		answer.Body.Close()
	}
	return nil
}

func (b *bench) await(want string, got func() any) {
	b.t.Helper()
	state := func() string { return fmt.Sprint(got()) }
	testwait.Until(b.t, want, func() bool { return state() == want }, state)
}

func (b *bench) work() any { return b.obey(docker.Order{}).Work }
func (b *bench) pin() any  { return b.obey(docker.Order{}).Pin }

func TestOnlyContainersThatTheJobStartsAndAttachesToAreEnded(t *testing.T) {
	b := newBench(t)
	b.states.Store("foreign", "running")
	b.job("containers/foreign", "start", "attach")
	b.job("containers/detached", "start")
	b.job("containers/redeployed", "attach", "start", "kill", "start")
	b.job("containers/run", "attach", "start")
	b.job("containers/later", "start", "attach", "kill?signal=TERM")
	b.await("[container later container run]", b.work)
	b.obey(docker.Order{End: syscall.SIGTERM})
	if got := <-b.signals + ", " + <-b.signals; got != "later TERM, run SIGQUIT" {
		t.Errorf("got the signals %s, want one for each container", got)
	}
	b.obey(docker.Order{Until: client.Clock()})
	b.await("[]", b.work)
	b.await("[running running running 0]", func() any {
		return []any{b.state("foreign"), b.state("detached"), b.state("redeployed"), len(b.signals)}
	})
}

func TestANewRelayContinuesWhatAKilledOneHasPaused(t *testing.T) {
	b := newBench(t)
	b.job("containers/a", "attach", "start")
	b.job("containers/b", "attach", "start", "pause")
	b.await("", func() any { return b.obey(docker.Order{Until: 1}).Unpaused })
	b.mu.Lock()
	clear(b.Work)
	b.mu.Unlock()
	b.relay, _ = newRelay(b.setup)
	b.obey(docker.Order{Until: client.Clock() + time.Hour})
	b.await("[running paused]", func() any { return []any{b.state("a"), b.state("b")} })
}

func TestDoubtAndExecsKeepAndPinTheLock(t *testing.T) {
	b := newBench(t)
	b.job("exec/detached", "start")
	b.job("exec/attached", "start")
	b.await("docker exec in db", b.pin)
	b.states.Store("attached", "")
	go b.job("containers/slow", "attach", "start")
	<-b.slowStart
	b.obey(docker.Order{Close: true})
	b.await("[container slow]", b.work)
	err := b.job("containers/late", "attach", "start")
	if err == nil || b.state("late") != "" {
		t.Error("a container has started after the end of the job")
	}
	b.states.Store("slow", "broken")
	b.await("container slow", b.pin)
	close(b.slowStart)
	b.await("", b.pin)
	b.await("[container slow]", b.work)
}

// The relay puts the object into requests of its own, so it must stay one name.
func FuzzPath(f *testing.F) {
	f.Add("/v1.41/containers/db/attach/ws")
	f.Add("/containers//db/start")
	f.Add("/exec/0a/start")
	f.Fuzz(func(t *testing.T, path string) {
		object, verb := parsePath(path)
		if (object == "") != (verb == "") || object != "" && strings.Count(object, "/") != 2 || strings.ContainsAny(object, "?#% ") {
			t.Errorf("%q gives %q and %q", path, object, verb)
		}
	})
}
