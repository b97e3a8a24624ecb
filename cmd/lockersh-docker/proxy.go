package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"regexp"
	"strings"
	"time"
)

const (
	// maxExecStart is the largest body of a request to start an exec, in bytes.
	maxExecStart = 64 << 10
	// maxWork is how many containers and execs a job may run at a time, and how many further
	// containers the relay remembers.
	maxWork = 4096
)

var notedPath = regexp.MustCompile(`^(?:/v[0-9.]+)?(/containers//?[\w.-]+|/exec/\w+)/(attach|start|restart|kill|stop)(?:/ws)?$`)

// parsePath returns the container or exec that a request is about, and its verb. Both are empty if
// the relay need not note the request.
func parsePath(path string) (object, verb string) {
	if m := notedPath.FindStringSubmatch(path); m != nil {
		return strings.ReplaceAll(m[1], "//", "/"), m[2]
	}
	return "", ""
}

func (r *relay) serveJob(l net.Listener) {
	_ = http.Serve(l, &httputil.ReverseProxy{
		Rewrite:   func(p *httputil.ProxyRequest) { p.Out.URL.Scheme, p.Out.URL.Host = "http", "docker" },
		Transport: r, FlushInterval: -1,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			http.Error(w, "lockersh --docker: "+err.Error(), http.StatusBadGateway)
		},
	})
}

// RoundTrip passes a request of the job on to the engine.
func (r *relay) RoundTrip(q *http.Request) (*http.Response, error) {
	w, err := r.note(q)
	if err != nil && !errors.Is(err, errUnknown) { // the engine has its own answer for an unknown name
		return nil, err
	}
	if w != nil {
		// The engine completes a start even if its client dies, so we must learn when that is done.
		q = q.WithContext(context.WithoutCancel(q.Context()))
		defer r.change(func() { w.starts, w.started = w.starts-1, time.Now() })
	}
	return r.engine.RoundTrip(q)
}

// note records what a request means for the job. It returns the work that the request starts, or nil.
func (r *relay) note(q *http.Request) (*work, error) {
	object, verb := parsePath(q.URL.Path)
	if object == "" {
		return nil, nil
	}
	d, err := r.engine.inspect(q.Context(), object) // a container has several names
	if err != nil {
		return nil, err
	}
	if isExec(object) {
		detached, err := startsDetached(q)
		if err != nil || detached {
			return nil, err
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.admit(object, fmt.Sprintf("docker exec in %.12s", d.ContainerID))
	}
	path, name := "/containers/"+d.ID, "container "+strings.TrimPrefix(d.Name, "/")
	r.mu.Lock()
	defer r.mu.Unlock()
	switch known, before := r.Work[path], r.halfway[path]; {
	case verb == "kill" || verb == "stop":
		if known != nil {
			known.signalled = time.Now()
		}
	case d.State.Running:
		if known != nil || verb == "attach" && before == "start" {
			return r.admit(path, name)
		}
	case verb != "attach" && before == "attach":
		return r.admit(path, name)
	case known == nil || known.starts == 0:
		delete(r.Work, path) // an earlier run is over, and the next one may be detached
		r.remember(path, verb)
	}
	return nil, nil
}

// remember notes the first of the two requests that make a container part of the job.
func (r *relay) remember(path, verb string) {
	for other, verb := range r.halfway {
		if len(r.halfway) >= maxWork && verb != "attach" || len(r.halfway) >= 2*maxWork {
			delete(r.halfway, other)
		}
	}
	r.halfway[path] = verb
}

// startsDetached reads the body of a request to start an exec, and puts it back.
func startsDetached(q *http.Request) (bool, error) {
	if q.Body == nil {
		return false, nil
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, q.Body, maxExecStart))
	q.Body = io.NopCloser(bytes.NewReader(body))
	var options struct{ Detach bool }
	_ = json.Unmarshal(body, &options) // the engine refuses a wrong body
	return options.Detach, err
}
