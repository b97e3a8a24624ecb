package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file finds out what a request of the job means for the job's work.

// maxWork is how many containers and execs a job may run at a time, and how many further containers
// the relay remembers.
const maxWork = 4096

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

// A stake is what the relay must learn about the answer to a request.
type stake struct {
	starts   *work  // the request may start this work: call answered when the engine has answered
	followed string // the request follows the container with this path: call unfollow at its end
}

// follow records a request before the engine gets it.
func (r *relay) follow(q *request) (s stake, err error) {
	object, verb := parsePath(q.URL.Path)
	switch {
	case createPath.MatchString(q.URL.Path):
		err = q.editBody(func(body []byte) []byte { return remount(body, r.setup.JobSocket(), r.setup.Socket) })
	case isExec(object):
		s.starts, err = r.followExec(q, object)
	case object != "":
		s, err = r.followContainer(q.Request, object, verb)
	}
	if errors.Is(err, errMissing) { // the engine has its own answer for an unknown name
		return stake{}, nil
	}
	return s, err
}

// followExec admits an exec, unless it is detached.
func (r *relay) followExec(q *request, path string) (*work, error) {
	var options struct{ Detach bool }
	q.peekJSON(&options)
	if options.Detach {
		return nil, nil
	}
	exec, err := r.engine.inspect(context.Background(), path)
	if err != nil {
		return nil, err
	}
	d, err := r.engine.inspect(context.Background(), "/containers/"+exec.ContainerID)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.admit(&work{Path: path, Name: "docker exec in " + strings.TrimPrefix(d.Name, "/"), Role: attached, Container: d.ID, Run: d.State.StartedAt})
}

// followContainer gives a container the role that a request means.
func (r *relay) followContainer(q *http.Request, object, verb string) (s stake, err error) {
	d, err := r.engine.inspect(context.Background(), object) // a container has several names
	if err != nil {
		return s, err
	}
	path := "/containers/" + d.ID
	r.mu.Lock()
	defer r.mu.Unlock()
	known, before, running := r.work[path], r.roles[path], d.Runs()
	if known != nil && (verb == "kill" || verb == "stop") {
		r.passSignal(q, known, verb, d.Config.StopSignal)
	}
	aboutToRun := known != nil && (known.starts > 0 || known.HeldBack)
	if known != nil && running || aboutToRun {
		before, running = known.Role, true
	}
	interest := interestOf(verb, q.URL.Query().Get("condition"), q.UserAgent(), running)
	if d.IsService() { // up --build may also start a builder, which is meant to stay
		interest = upMode(q.Header.Get(upHeader)).amend(interest)
	}
	after := before.after(interest, running, r.followers[path] > 0)
	if interest.follows() {
		s.followed = path
		r.followers[path]++
	}
	runsOutsideJob := running && known == nil
	unchanged := after == before && (interest.follows() || runsOutsideJob)
	switch {
	case interest == noInterest, unchanged:
	case after.belongs(r.setup.All) && (after == attached || !r.Closed):
		s.starts, err = r.admit(&work{Path: path, Name: "container " + strings.TrimPrefix(d.Name, "/"), Role: after, Container: d.ID, Policy: d.HasPolicy()})
	default:
		if known != nil && after == detached { // an earlier run is over
			r.drop(known)
		}
		r.remember(path, after)
	}
	if s.starts != nil && interest.follows() {
		s.starts.countAnswer()
		s.starts = nil
	}
	return s, err
}

// unfollow notes the end of a request that has followed a container.
func (r *relay) unfollow(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.followers[path]--
	if r.followers[path] > 0 {
		return
	}
	delete(r.followers, path)
	if w := r.work[path]; w != nil {
		r.beginLull(w)
	}
}

// beginLull does nothing unless the work is an awaited container that the job has ceased to follow.
func (r *relay) beginLull(w *work) {
	if w.Role == awaited && r.followers[w.Path] == 0 {
		w.unfollowed = time.Now()
		go r.awaitLapse(w)
	}
}

// awaitLapse lets an awaited container go, unless the job follows it again or has been cut short. Unlike
// tend, it never waits for the engine.
func (r *relay) awaitLapse(w *work) {
	r.mu.Lock()
	defer r.mu.Unlock()
	since := w.unfollowed
	for r.work[w.Path] == w && w.Role == awaited && w.KillAt == 0 {
		if r.followers[w.Path] > 0 || !w.unfollowed.Equal(since) {
			return
		}
		lapses := w.lapses(lull{time.Since(since), r.ownersRun(), r.late()})
		if lapses {
			r.detach(w)
			return
		}
		r.sleep(nil, orderLag)
	}
}

// ownersRun reports whether lockersh and its shepherd are able to give orders.
func (r *relay) ownersRun() bool {
	return !slices.ContainsFunc(r.setup.Owners, func(pid int) bool {
		stat, err := procfs.Read(pid)
		return err != nil || stat.Ended() || stat.State == 'T'
	})
}

// detach gives an awaited container its former role.
func (r *relay) detach(w *work) {
	w.Role = detached
	if w.Role.belongs(r.setup.All) {
		_ = r.saveWork(w) // a new relay would come to the same result
		return
	}
	r.drop(w)
	r.remember(w.Path, detached)
}

// passSignal notes a signal of the job. docker run passes on the TERM that cancels its job. The
// container gets its own stop signal instead.
func (r *relay) passSignal(q *http.Request, w *work, verb, stopSignal string) {
	query := q.URL.Query()
	sent := query.Get("signal")
	if verb == "stop" {
		sent, w.stopped = cmp.Or(sent, stopSignal, "TERM"), true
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

// remount changes the description of a new container, so that it mounts the socket "to" in place of
// "from". A container such as the reaper of Testcontainers outlasts the job's socket.
func remount(body []byte, from, to string) []byte {
	var config map[string]any
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	err := decoder.Decode(&config)
	if err != nil {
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
