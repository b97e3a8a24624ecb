package main

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// bench is a relay in front of a mock engine, whose containers ignore all signals but KILL. Package
// systest has the tests with real engines.
type bench struct {
	*relay
	t         *testing.T
	states    sync.Map // by name: "running", "paused", or ""
	requests  atomic.Int32
	isPodman  atomic.Bool // its container "bare" has no cgroup
	signals   chan string
	command   string        // of the job's client, as an inner relay would pass it on
	slowStart chan struct{} // the start of the container "slow" sends, and then receives
}

func newBench(t *testing.T) *bench {
	dir, err := os.MkdirTemp("", "relay") // t.TempDir is too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	b := &bench{t: t, signals: make(chan string, 8), slowStart: make(chan struct{})}
	os.Mkdir(dir+"/job", 0o700)
	b.relay, _ = newRelay(docker.Setup{Dir: dir + "/job", Engine: docker.Engine{Socket: dir + "/engine"}, Grace: time.Hour, Pause: true})
	l, err := net.Listen("unix", b.setup.Socket)
	if err != nil {
		t.Fatal(err)
	}
	go http.Serve(l, b)
	b.serve()
	t.Cleanup(func() {
		b.kill()
		l.Close()
		os.RemoveAll(dir)
	})
	return b
}

// serve gives a new relay its socket.
func (b *bench) serve() {
	dir, err := claimDir(b.setup.Dir)
	if err != nil {
		b.t.Fatal(err)
	}
	l, err := listenForJob(&b.setup, dir)
	if err != nil {
		b.t.Fatal(err)
	}
	r := b.relay
	r.home = home{dir, l}
	go r.serveJob(l)
	b.t.Cleanup(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.home.listener.Close()
		r.home.dir.Close()
	})
}

// kill makes the relay forget its work, and leaves its files.
func (b *bench) kill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	clear(b.relay.work)
}

func (b *bench) state(name string) any {
	state, _ := b.states.LoadOrStore(name, "")
	return state
}

func (b *bench) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	b.requests.Add(1)
	if id, ok := strings.CutPrefix(q.URL.Path, "/v4.0.0/libpod/containers/"); ok {
		fmt.Fprintf(w, `{"State": {"CgroupPath": %q}, "Config": {"StopSignal": 15}}`, strings.Replace("/libpod-"+id, "bare", "", 1))
		return
	}
	if b.isPodman.Load() {
		w.Header().Set("Libpod-API-Version", "4.3.1")
	}
	parts := strings.Split(q.URL.Path+"//", "/")
	switch name, verb, state := parts[2], parts[3], b.state(parts[2]); {
	case state == "broken":
		http.Error(w, `{"message": "out of order"}`, http.StatusInternalServerError)
	case state == "forgotten":
		http.NotFound(w, q)
	case verb == "start" && name == "slow":
		b.slowStart <- struct{}{}
		<-b.slowStart
		fallthrough
	case verb == "start" || verb == "unpause":
		b.states.Store(name, "running")
	case verb == "wait":
		io.Copy(io.Discard, q.Body)
		http.NewResponseController(w).Flush()
		<-q.Context().Done()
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
		fmt.Fprintf(w, `{"Id": %q, "Name": "/%[1]s", "State": {"Running": %v, "Paused": %v}, "Config": {"StopSignal": "SIGQUIT", "Labels": {"com.docker.compose.service": %q}}}`,
			name, state != "", state == "paused", strings.TrimPrefix(name, "builder"))
	}
}

// job makes requests as the job would, and returns the first error.
func (b *bench) job(object string, verbs ...string) error {
	for _, verb := range verbs {
		q, _ := http.NewRequest(http.MethodPost, "http://docker/"+object+"/"+verb, strings.NewReader(fmt.Sprintf(`{"Detach": %v}`, object == "exec/detached")))
		q.Header.Set(upHeader, string(upModeOf(strings.Fields(b.command))))
		answer, err := newEngine(b.setup.JobSocket()).RoundTrip(q)
		if err != nil {
			return err
		}
		if verb == "wait" { // it stays open
			b.t.Cleanup(func() { answer.Body.Close() })
			continue
		}
		answer.Body.Close()
		if answer.StatusCode == http.StatusBadGateway {
			return errors.New(answer.Status)
		}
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
	b.job("containers/later", "start", "wait", "kill?signal=QUIT")
	b.await("[container later container run]", b.work)
	b.obey(docker.Order{End: syscall.SIGTERM})
	if got := <-b.signals + ", " + <-b.signals; got != "later QUIT, run SIGQUIT" {
		t.Errorf("got the signals %s, want one for each container", got)
	}
	b.obey(docker.Order{Until: locker.Clock()})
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
	b.kill()
	b.relay, _ = newRelay(b.setup)
	b.obey(docker.Order{Until: locker.Clock() + time.Hour})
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

func TestAForgottenExecKeepsTheLockUntilItsContainerEnds(t *testing.T) {
	b := newBench(t)
	b.states.Store("db", "running")
	b.job("exec/vacuum", "start")
	b.states.Store("vacuum", "forgotten")
	b.await("the engine has forgotten it, as after a restart", func() any { return b.obey(docker.Order{Close: true}).Trouble })
	b.states.Store("db", "")
	b.await("[]", b.work)
}

func TestOnlyPodmansContainersWithoutACgroupPinTheLock(t *testing.T) {
	b := newBench(t)
	b.isPodman.Store(true)
	b.job("containers/usual", "attach", "start") // it would win in the report, by its name
	b.job("containers/bare", "attach", "start")
	b.await("", func() any { return b.obey(docker.Order{Until: 1}).Unpaused })
	b.await("container bare", b.pin)
}

func TestWithAllDetachedContainersEndOnlyIfTheJobIsCutShort(t *testing.T) {
	for end, want := range map[syscall.Signal]string{0: "running", syscall.SIGTERM: ""} {
		b := newBench(t)
		b.setup.All, b.setup.Grace = true, 0
		b.job("containers/db", "start")
		b.await("[container db]", b.work)
		b.obey(docker.Order{End: end, Close: true})
		b.await("[]", b.work)
		b.await(want, func() any { return b.state("db") })
	}
}

func TestTheCommandLineOfComposeSaysWhichServicesArePartOfTheJob(t *testing.T) {
	for _, c := range []struct {
		command     string
		end         syscall.Signal
		work, after string // the job's work before its end; the states of web, db and the builder after it
	}{
		{"docker-compose compose up --build web", syscall.SIGTERM, "[container db container web]", "[  running]"},
		{"python3 /usr/bin/docker-compose -p site up web", 0, "[container db container web]", "[ running running]"},
		{"docker-compose compose up --wait", syscall.SIGTERM, "[]", "[running running running]"},
		{"docker-compose up -d", syscall.SIGTERM, "[]", "[running running running]"},
		{"docker-compose run web up", syscall.SIGTERM, "[container web]", "[ running running]"},
	} {
		b := newBench(t)
		b.command, b.setup.Grace = c.command, 0
		b.job("containers/builder", "start")
		b.job("containers/web", "attach")
		b.job("containers/db", "start")
		b.job("containers/web", "start")
		b.await(c.work, b.work)
		if c.end == 0 {
			b.states.Store("web", "")
		}
		b.obey(docker.Order{End: c.end, Close: true})
		b.await("[]", b.work)
		b.await(c.after, func() any { return []any{b.state("web"), b.state("db"), b.state("builder")} })
	}
}

func TestTheRequestsToTheEngineGrowLinearly(t *testing.T) {
	const n = 100
	b, since := newBench(t), time.Now()
	for i := range n {
		b.job(fmt.Sprint("containers/c", i), "attach", "start")
		b.obey(docker.Order{Until: locker.Clock() + time.Hour})
	}
	if got, most := b.requests.Load(), n*(10+int32(time.Since(since)/lookInterval)); got > most {
		t.Errorf("%d containers have caused %d requests, want at most %d", n, got, most)
	}
}

func TestAClientThatHasChosenAnotherEngineIsRefused(t *testing.T) {
	b, home := newBench(t), t.TempDir()
	b.setup.Chosen = b.setup.Socket
	write := func(path, text string) {
		path = filepath.Join(home, path)
		os.MkdirAll(filepath.Dir(path), 0o700)
		os.WriteFile(path, []byte(text), 0o600)
	}
	for dir, current := range map[string]string{".docker": "ours", "other": "staging"} {
		write(dir+"/config.json", fmt.Sprintf(`{"currentContext": %q}`, current))
		for name, host := range map[string]string{"ours": "unix://" + b.setup.Socket, "staging": "ssh://staging"} {
			write(fmt.Sprintf("%s/contexts/meta/%x/meta.json", dir, sha256.Sum256([]byte(name))), fmt.Sprintf(`{"Endpoints": {"docker": {"Host": %q}}}`, host))
		}
	}
	for variables, allowed := range map[string]bool{
		"":                       true,
		"DOCKER_CONTEXT=ours":    true,
		"DOCKER_CONTEXT=staging": false,
		"DOCKER_CONTEXT=default": false,
		"DOCKER_CONTEXT=typo":    false,
		"DOCKER_CONFIG=other":    false,
		"HOME=" + home + "/new":  false,
		"DOCKER_CONFIG=other DOCKER_CONTEXT=ours": true,
	} {
		peer := exec.Command("sh", "-c", "echo; read line")
		peer.Dir, peer.Env = home, append([]string{"HOME=" + home, "DOCKER_HOST=" + b.setup.Host()}, strings.Fields(variables)...)
		in, _ := peer.StdinPipe()
		out, _ := peer.StdoutPipe()
		err := peer.Start()
		if err != nil {
			t.Fatal(err)
		}
		out.Read(make([]byte, 1))
		err = b.checkPeer(peer.Process.Pid)
		if (err == nil) != allowed {
			t.Errorf("%q: got the error %v", variables, err)
		}
		in.Close()
		peer.Wait()
	}
	for command, want := range map[string]string{"docker -l debug --config a ps": "a", "/lib/docker-compose --config=a compose": "a", "docker run x --config a": ""} {
		if got := configOption(strings.Fields(command)); got != want {
			t.Errorf("%s: got the directory %q", command, got)
		}
	}
}

func TestAContainerMountsTheEnginesSocket(t *testing.T) {
	const body = `{"HostConfig":{"Binds":["%[1]s:/job.sock:ro","/job.sock2:/a"],"Memory":9007199254740993,"mounts":[{"Source":"%[1]s","Target":"/job.sock"}]}}`
	got := string(remount(fmt.Appendf(nil, body, "/job.sock"), "/job.sock", "/engine.sock"))
	if got != fmt.Sprintf(body, "/engine.sock") {
		t.Errorf("got %s", got)
	}
}

func FuzzRemount(f *testing.F) {
	f.Add([]byte(`{"HostConfig": {"Binds": ["/a:/b", null], "Mounts": [{"Source": "/a"}, {"Source": []}]}}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		configOption(strings.Fields("docker " + string(body)))
		if got := remount(body, "/a", "/c"); json.Valid(body) && !json.Valid(got) {
			t.Errorf("%q gives %q", body, got)
		}
	})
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
