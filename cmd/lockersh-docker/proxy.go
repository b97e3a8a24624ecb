package main

import (
	"bytes"
	"cmp"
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
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
)

const (
	// maxBody is the largest body of a request to create a container or to start an exec, in bytes.
	maxBody = 8 << 20
	// maxWork is how many containers and execs a job may run at a time, and how many further
	// containers the relay remembers.
	maxWork = 4096
)

const apiPrefix = `^(?:/v[0-9][\w.-]*)?(?:/libpod)?`

var (
	notedPath  = regexp.MustCompile(apiPrefix + `(/containers//?[\w.-]+|/exec/\w+)/(attach|wait|start|restart|kill|stop)(?:/ws)?$`)
	createPath = regexp.MustCompile(apiPrefix + `/containers/create$`)
)

// parsePath returns the container or exec that a request is about, and its verb. Both are empty if
// the relay need not note the request.
func parsePath(path string) (object, verb string) {
	if m := notedPath.FindStringSubmatch(path); m != nil {
		return strings.ReplaceAll(m[1], "//", "/"), m[2]
	}
	return "", ""
}

// peerKey is the key of a connection's context for the result of checkPeer.
type peerKey struct{}

func (r *relay) serveJob(l net.Listener) {
	proxy := &httputil.ReverseProxy{
		Rewrite:   func(p *httputil.ProxyRequest) { p.Out.URL.Scheme, p.Out.URL.Host = "http", "docker" },
		Transport: r, FlushInterval: -1,
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) { refuse(w, http.StatusBadGateway, err) },
	}
	server := http.Server{
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, peerKey{}, sync.OnceValue(func() error { return r.checkPeer(docker.PeerOf(c)) }))
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			err := q.Context().Value(peerKey{}).(func() error)()
			if err != nil {
				refuse(w, http.StatusForbidden, err)
				return
			}
			proxy.ServeHTTP(w, q)
		}),
	}
	_ = server.Serve(l)
}

func refuse(w http.ResponseWriter, status int, err error) {
	http.Error(w, "lockersh --docker: "+err.Error(), status)
}

// RoundTrip passes a request of the job on to the engine.
func (r *relay) RoundTrip(q *http.Request) (*http.Response, error) {
	object, verb := parsePath(q.URL.Path)
	var w *work
	var err error
	switch {
	case createPath.MatchString(q.URL.Path):
		err = editBody(q, func(body []byte) []byte { return remount(body, r.setup.JobSocket(), r.setup.Socket) })
	case isExec(object):
		w, err = r.followExec(q, object)
	case object != "":
		w, err = r.followContainer(q, object, verb)
	}
	if err != nil && !errors.Is(err, errMissing) { // the engine has its own answer for an unknown name
		return nil, err
	}
	switch {
	case w == nil:
	case verb == "attach" || verb == "wait":
		r.answered(w)
	default: // the engine completes a start even if its client dies, so we must learn when that is done
		q = q.WithContext(context.WithoutCancel(q.Context()))
		defer r.answered(w)
	}
	return r.engine.RoundTrip(q)
}

// followExec admits an exec, unless it is detached.
func (r *relay) followExec(q *http.Request, path string) (*work, error) {
	var options struct{ Detach bool }
	err := editBody(q, func(body []byte) []byte {
		_ = json.Unmarshal(body, &options) // the engine refuses a wrong body
		return body
	})
	if err != nil || options.Detach {
		return nil, err
	}
	exec, err := r.engine.inspect(q.Context(), path)
	if err != nil {
		return nil, err
	}
	d, err := r.engine.inspect(q.Context(), "/containers/"+exec.ContainerID)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.admit(&work{Path: path, Name: "docker exec in " + strings.TrimPrefix(d.Name, "/"), Role: attached, Container: d.ID, Run: d.State.StartedAt})
}

// followContainer records what a request means for the job. It returns the work that it has admitted, or nil.
func (r *relay) followContainer(q *http.Request, object, verb string) (*work, error) {
	d, err := r.engine.inspect(q.Context(), object) // a container has several names
	if err != nil {
		return nil, err
	}
	path := "/containers/" + d.ID
	r.mu.Lock()
	defer r.mu.Unlock()
	known, before, running := r.work[path], r.roles[path], d.runs()
	if known != nil && (verb == "kill" || verb == "stop") {
		r.passSignal(q, known, verb, d.Config.StopSignal)
	}
	if known != nil && (running || known.starts > 0 || known.HeldBack) {
		before, running = known.Role, true
	}
	interest := interestOf(verb, q.URL.Query().Get("condition"), q.UserAgent(), running)
	switch after := before.after(interest, running); {
	case interest == noInterest, running && after == before && (known == nil || interest == following):
	case after.belongs(r.setup.All) && (after == attached || !r.Closed):
		return r.admit(&work{Path: path, Name: "container " + strings.TrimPrefix(d.Name, "/"), Role: after, Container: d.ID})
	default:
		if known != nil && after == detached { // an earlier run is over
			r.drop(known)
		}
		r.remember(path, after)
	}
	return nil, nil
}

// passSignal notes a signal of the job. docker run passes on the TERM that cancels its job. The
// container gets its own stop signal instead.
func (r *relay) passSignal(q *http.Request, w *work, verb, stopSignal string) {
	query := q.URL.Query()
	sent := query.Get("signal")
	if verb == "stop" {
		sent = cmp.Or(sent, stopSignal, "TERM")
	}
	own := firstSignal(syscall.SIGTERM, stopSignal, "")
	if verb == "kill" && signalName(sent) == "SIGTERM" && own != "SIGTERM" {
		for until := time.Now().Add(clientTime); w.KillAt == 0 && time.Now().Before(until); { // the order may be later
			r.sleep(nil, hurriedInterval)
		}
		if w.KillAt != 0 {
			sent = own
			query.Set("signal", own)
			q.URL.RawQuery = query.Encode()
		}
	}
	w.sent, w.sentAt = sent, time.Now()
}

// remember notes the first of the two requests that make a container part of the job.
func (r *relay) remember(path string, ro role) {
	for other, ro := range r.roles {
		if len(r.roles) < maxWork {
			break
		}
		if ro != expected || len(r.roles) >= 2*maxWork {
			delete(r.roles, other)
		}
	}
	r.roles[path] = ro
}

// editBody reads the body of a request, and puts the result of edit in its place.
func editBody(q *http.Request, edit func([]byte) []byte) error {
	if q.Body == nil {
		return nil
	}
	body, err := io.ReadAll(http.MaxBytesReader(nil, q.Body, maxBody))
	if err != nil {
		return fmt.Errorf("cannot read the request, which may have %d bytes: %w", maxBody, err)
	}
	body = edit(body)
	q.Body, q.ContentLength, q.TransferEncoding = io.NopCloser(bytes.NewReader(body)), int64(len(body)), nil
	return nil
}

// remount changes the description of a new container, so that it mounts the socket "to" in place of
// "from". A container such as the reaper of Testcontainers outlasts the job's socket.
func remount(body []byte, from, to string) []byte {
	var config map[string]any
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if decoder.Decode(&config) != nil {
		return body // the engine refuses it
	}
	changed := false
	for _, host := range fields(config, "HostConfig") {
		host, _ := host.(map[string]any)
		for _, list := range append(fields(host, "Binds"), fields(host, "Mounts")...) {
			list, _ := list.([]any)
			for i, entry := range list {
				switch entry := entry.(type) {
				case string:
					if target, ok := strings.CutPrefix(entry, from+":"); ok {
						list[i], changed = to+":"+target, true
					}
				case map[string]any:
					for key, value := range entry {
						if strings.EqualFold(key, "Source") && value == from {
							entry[key], changed = to, true
						}
					}
				}
			}
		}
	}
	if changed {
		body, _ = json.Marshal(config) // cannot fail for decoded values
	}
	return body
}

// fields returns the values of a JSON object that the engine takes for this field. It ignores case.
func fields(object map[string]any, name string) (values []any) {
	for key, value := range object {
		if strings.EqualFold(key, name) {
			values = append(values, value)
		}
	}
	return values
}
