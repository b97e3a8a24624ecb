package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

// echoEngine answers as Docker does: it takes over the connection of an attach or exec, with or without
// an Upgrade, and reads no more of a body than one JSON value. It then echoes its input.
func echoEngine(w http.ResponseWriter, q *http.Request) {
	w.Header()["Date"] = nil
	object, verb := parsePath(q.URL.Path)
	switch {
	case strings.HasSuffix(q.URL.Path, "/json"):
		io.WriteString(w, `{"Id": "box", "ContainerID": "box", "ExitCode": 0}`)
	case isExec(object), verb == "attach", q.URL.Path == "/session":
		if isExec(object) {
			docker.Decode(q.Body, new(any))
		}
		c, buffered, _ := http.NewResponseController(w).Hijack()
		defer c.Close()
		status := "200 OK"
		if q.Header.Get("Upgrade") != "" {
			status = "101 UPGRADED"
		}
		fmt.Fprintf(c, "HTTP/1.1 %s\r\n\r\n", status)
		io.CopyN(c, buffered, int64(buffered.Reader.Buffered()))
		io.Copy(c, c)
		io.WriteString(c, "after the end of the input")
	default:
		body, _ := io.ReadAll(q.Body)
		fmt.Fprintf(w, "%s %s %s %q", q.Method, q.RequestURI, q.Header.Get("X-Registry-Auth"), body)
	}
}

// converse sends each part, after the head of an answer to the one before. It returns all that it has read.
func converse(t *testing.T, socket string, parts []string) string {
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(30 * time.Second))
	var got bytes.Buffer
	in := bufio.NewReader(io.TeeReader(c, &got))
	for i, part := range parts {
		for line := ""; i > 0 && line != "\r\n" && err == nil; {
			line, err = in.ReadString('\n')
		}
		io.WriteString(c, strings.ReplaceAll(part, "|", "\r\n"))
	}
	c.CloseWrite()
	_, err = io.Copy(io.Discard, in)
	if err != nil {
		t.Errorf("%s: %v", socket, err)
	}
	return got.String()
}

func TestAClientGetsTheSameBytesAsFromTheEngine(t *testing.T) {
	b := newBench(t)
	os.Remove(b.setup.Socket)
	l, err := net.Listen("unix", b.setup.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(echoEngine))
	const v, upgrade, chunked = " HTTP/1.1|Host: d|", "Connection: Upgrade|Upgrade: tcp|", "Transfer-Encoding: chunked|"
	for name, parts := range map[string][]string{
		"two requests":             {"GET /a%2Fb?x=%20&y" + v + "X-Registry-Auth: e30=||", "HEAD /_ping" + v + "|"},
		"pipelined requests":       {"POST /a" + v + "Content-Length: 3||abc|GET /b" + v + "|"},
		"HTTP/1.0":                 {"GET /info HTTP/1.0|\n"},
		"an upload in chunks":      {"PUT /archive" + v + chunked + "|2|ab|1|c|0||GET /b" + v + "|"},
		"an invited upload":        {"POST /build" + v + "Expect: 100-continue|Content-Length: 3||", "abc"},
		"an invited description":   {"POST /containers/create" + v + "Expect: 100-continue|Content-Length: 2||", "{}"},
		"a description in chunks":  {"POST /containers/create" + v + chunked + "|2|{}|0||"},
		"attach":                   {"POST /containers/box/attach" + v + upgrade + "|", "input"},
		"attach without Upgrade":   {"POST /containers/box/attach" + v + "|", "input"},
		"attach with early input":  {"POST /containers/box/attach" + v + "|input"},
		"attach in a body":         {"POST /containers/box/attach" + v + chunked + "|", "5|input|"},
		"attach that only says so": {"POST /containers/box/attach" + v + upgrade + chunked + "|", "input"},
		"exec":                     {"POST /exec/e/start" + v + upgrade + "Content-Length: 2||{}", "input"},
		"exec without Upgrade":     {"POST /exec/e/start" + v + "Content-Length: 2||{}", "input"},
		"exec in an open body":     {"POST /exec/e/start" + v + chunked + "|2|{}|", "5|input|"},
		"a session of BuildKit":    {"POST /session" + v + "Connection: Upgrade|Upgrade: h2c||", strings.Repeat("frame", 9999)},
		"HTTP/2":                   {"PRI * HTTP/2.0||"},
	} {
		want, got := converse(t, b.setup.Socket, parts), converse(t, b.setup.JobSocket(), parts)
		if got != want || want == "" {
			t.Errorf("%s:\n got %.300q\nwant %.300q", name, got, want)
		}
	}
}

// Otherwise a container that the job stops and starts again at once would keep the role of its first run.
func TestTheRelayKnowsOfAnAnswerBeforeTheClientDoes(t *testing.T) {
	const start, started, invited = "POST /containers/a/start HTTP/1.1||", "HTTP/1.1 204 No Content||", "HTTP/1.1 100 Continue||"
	lines := strings.NewReplacer("|", "\r\n").Replace
	for name, c := range map[string]struct{ request, before, after string }{
		"a start":          {start, "", started},
		"an invited start": {start, invited + invited, started},
		"a refused start":  {start, "", "HTTP/1.1 409 Conflict|Content-Length: 2||no"},
		"a broken answer":  {start, "", "HTTP/1.1 2"},
		"an exec":          {"POST /exec/a/start HTTP/1.1||", "", "HTTP/1.1 101 UPGRADED||output"},
		"frames of HTTP/2": {"PRI * HTTP/2.0||", "\x00\x00\x00\x04\x00\x00\x00\x00\x00", ""},
	} {
		answer, want := lines(c.before+c.after), lines(c.before+"(answered)"+c.after)
		for _, engine := range []io.Reader{strings.NewReader(answer), iotest.OneByteReader(strings.NewReader(answer))} {
			got := passMarked(t, lines(c.request), engine, "(answered)")
			if got != want {
				t.Errorf("%s: got %q, want %q", name, got, want)
			}
		}
	}
}

// passMarked returns what a client gets of an answer, with a mark at the moment when the relay counts it.
func passMarked(t *testing.T, head string, engine io.Reader, mark string) string {
	q, err := http.ReadRequest(bufio.NewReader(strings.NewReader(head)))
	if err != nil {
		t.Fatal(err)
	}
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := os.NewFile(uintptr(fds[0]), "relay"), os.NewFile(uintptr(fds[1]), "client")
	defer ours.Close()
	defer theirs.Close()
	c, err := net.FileConn(ours)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	job := &jobConn{UnixConn: c.(*net.UnixConn)}
	(&request{Request: q, job: job}).passAnswer(engine, sync.OnceFunc(func() { io.WriteString(job, mark) }))
	job.CloseWrite()
	got, _ := io.ReadAll(theirs)
	return string(got)
}

func TestNoStartPassesUnseenBehindARefusedAttach(t *testing.T) {
	b := newBench(t)
	b.states.Store("gone", "forgotten")
	converse(t, b.setup.JobSocket(), []string{"POST /containers/gone/attach HTTP/1.1|Host: d||POST /containers/a/start HTTP/1.1|Host: d||"})
	if b.state("a") != "" {
		t.Error("the container has started")
	}
}

// wait starts the container web detached, and waits for it. The result ends that wait.
func (b *bench) wait() (giveUp func()) {
	b.job("containers/web", "start")
	answer, err := (&http.Client{Transport: newEngine(b.setup.JobSocket())}).Post("http://docker/containers/web/wait", "", nil)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { answer.Body.Close() })
	b.await("[container web]", b.work)
	return func() { answer.Body.Close() }
}

func TestADetachedContainerIsPartOfTheJobOnlyDuringAWait(t *testing.T) {
	cancel := docker.Order{End: syscall.SIGTERM, Ending: true}
	for name, c := range map[string]struct {
		events func(b *bench, giveUp func())
		want   string
	}{
		"the job ends after the wait": {func(_ *bench, giveUp func()) { giveUp() }, "running"},
		"the job leaves a wait open":  {func(*bench, func()) {}, "running"},
		"--kill-rest=always": {func(b *bench, giveUp func()) {
			giveUp()
			b.obey(docker.Order{End: syscall.SIGTERM, Close: true})
		}, "running"},
		"cut short after the wait": {func(b *bench, giveUp func()) {
			giveUp()
			b.await("[]", b.work)
			b.obey(cancel)
		}, "running"},
		"cut short during the wait": {func(b *bench, giveUp func()) {
			b.obey(cancel)
			giveUp()
		}, ""},
		"cut short during a second wait": {func(b *bench, giveUp func()) {
			giveUp()
			b.await("[]", b.work)
			b.wait()
			b.obey(cancel)
		}, ""},
		"the order of a stopped lockersh is late": {func(b *bench, giveUp func()) {
			owner := exec.Command("sleep", "60")
			owner.Start()
			defer owner.Wait()
			defer owner.Process.Kill()
			owner.Process.Signal(syscall.SIGSTOP)
			b.mu.Lock()
			b.setup.Owners = []int{owner.Process.Pid}
			b.mu.Unlock()
			giveUp()
			time.Sleep(2 * orderLag)
			b.obey(cancel)
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBench(t)
			b.setup.Grace = 0
			c.events(b, b.wait())
			b.obey(docker.Order{Close: true})
			b.await("[]", b.work)
			if got := b.state("web"); got != c.want {
				t.Errorf("the container is %q, want %q", got, c.want)
			}
		})
	}
}

func TestAWaitLapsesOnlyWhenNoOrderCanBeOnItsWay(t *testing.T) {
	over := lull{length: orderLag, heard: true}
	if !(course{}).lapses(over) || (course{Paused: true}).lapses(over) || (course{KillAt: 1}).lapses(over) {
		t.Error("only a container that the relay has left alone may lapse")
	}
	for _, l := range []lull{{length: orderLag - 1, heard: true}, {length: time.Hour}, {length: time.Hour, heard: true, late: true}} {
		if (course{}).lapses(l) {
			t.Errorf("%+v lets the container go", l)
		}
	}
}

func TestTheReportSaysThatAContainerOutlastsTheCommand(t *testing.T) {
	b := newBench(t)
	b.job("containers/a", "attach", "start")
	if b.obey(docker.Order{Close: true}).Stays {
		t.Error("the engine cannot have confirmed that yet")
	}
	b.await("true", func() any { return b.obey(docker.Order{}).Stays })
}

func TestARemovedDirectoryComesBackWithItsWork(t *testing.T) {
	b := newBench(t)
	b.job("containers/a", "attach", "start")
	b.mu.Lock()
	os.RemoveAll(b.setup.Dir)
	b.repairHome()
	b.mu.Unlock()
	b.job("containers/b", "attach", "start")
	b.kill()
	b.relay, _ = newRelay(b.setup)
	b.await("[container a container b]", b.work)
}

func TestTheJobsSocketAdmitsNoMoreUsersThanTheEngines(t *testing.T) {
	for _, c := range []struct{ engineDir, engine, wantDir os.FileMode }{{0o755, 0o660, 0o711}, {0o755, 0o600, 0o711}, {0o700, 0o666, 0o700}} {
		b := newBench(t)
		parent := filepath.Dir(b.setup.Socket)
		os.Chmod(parent, 0o755)
		if copyAccess(b.setup.Socket, b.setup.JobSocket()) != nil {
			t.Skip("other users cannot enter TMPDIR")
		}
		os.Chmod(parent, c.engineDir)
		os.Chmod(b.setup.Socket, c.engine)
		b.serve()
		dir, _ := os.Stat(b.setup.Dir)
		socket, _ := os.Stat(b.setup.JobSocket())
		if dir.Mode().Perm() != c.wantDir || c.wantDir != 0o700 && socket.Mode().Perm() != c.engine {
			t.Errorf("%v: the directory has %v, and the socket %v", c, dir.Mode(), socket.Mode())
		}
	}
}

// The engine must read the request that the relay has judged.
func FuzzHead(f *testing.F) {
	f.Add("POST /v1.41/containers/a/start?b=c HTTP/1.1\r\nHost: d\r\nTransfer-Encoding: chunked\r\n\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		in := &io.LimitedReader{R: strings.NewReader(text)}
		q, err := (&jobConn{head: in, in: bufio.NewReader(in)}).nextRequest()
		if err != nil || q.ProtoMajor != 1 || !strings.HasPrefix(q.URL.Path, "/") {
			return
		}
		again, err := http.ReadRequest(bufio.NewReader(q.head()))
		if err == nil && (again.URL.Path != q.URL.Path || again.ContentLength != q.ContentLength) {
			t.Errorf("%q has become %q", text, q.head())
		}
	})
}
