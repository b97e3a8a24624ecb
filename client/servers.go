package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/clientconfig"
	"github.com/lockerd/lockerd/internal/keys"
	"github.com/lockerd/lockerd/transport"
)

// servers is the list of servers in the order in which they are tried.
type servers struct {
	mu   sync.Mutex
	list []endpoint
}

func (s *servers) order() []endpoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.list)
}

// promote moves a server to the front of the list, after it has answered.
func (s *servers) promote(at endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.list, at); i > 0 {
		s.list = slices.Insert(slices.Delete(s.list, i, i+1), 0, at)
	}
}

// demote moves a server to the end of the list, because it is not answering or is stopping.
func (s *servers) demote(at endpoint) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(s.list, at); i >= 0 {
		s.list = append(slices.Delete(s.list, i, i+1), at)
	}
}

// maxServers is the largest length of the list. The list needs a limit, because servers can
// add addresses to it.
const maxServers = 64

// moved handles the reply "moved", in which a stopping server lists other servers to use. It puts
// the listed servers first, and the stopping server last. New addresses are added only while the
// list is shorter than maxServers.
func (s *servers) moved(from endpoint, addrs []string) {
	s.demote(from)
	s.mu.Lock()
	defer s.mu.Unlock()
	var first []endpoint
	room := maxServers - len(s.list)
	for _, a := range addrs {
		host, port, err := clientconfig.SplitHostPort(a)
		if ip := net.ParseIP(host); err != nil || host == "" || ip.IsUnspecified() || !clientconfig.IsPort(port) {
			continue
		}
		at := endpoint{"tcp", a}
		switch known := slices.Contains(s.list, at); {
		case slices.Contains(first, at):
		case known:
			first = append(first, at)
		case room > 0:
			room--
			first = append(first, at)
		}
	}
	s.list = append(first, slices.DeleteFunc(s.list, func(at endpoint) bool { return slices.Contains(first, at) })...)
}

const (
	// electionTime is how long a request with Options.Try waits for a leader.
	electionTime = 2 * time.Second
	// The pauses between fast retries double from firstPause to lastPause.
	firstPause = 20 * time.Millisecond
	lastPause  = time.Second
)

// retries decides how long to pause before the client tries all servers again, and when it
// gives up. Until fastUntil, the pauses are short and their number is not limited. After that,
// ConnectDelay and ConnectTries apply.
type retries struct {
	left        int
	delay       time.Duration
	pause       time.Duration
	fastUntil   time.Time
	hadNoLeader bool // a server has answered "no leader"; only the first such answer starts fast retries
}

// retryFast makes the pauses short. It is for urgent cases: a waiter has lost its server, a release
// has failed, or an election is under way. The pauses stay short for transport.PlaceKept, which is
// how long the cluster keeps a disconnected waiter's place in the queue.
func (r *retries) retryFast() {
	now := time.Now()
	if now.After(r.fastUntil) { // reset the pause only when fast retries begin
		r.pause = firstPause
	}
	r.fastUntil = now.Add(transport.PlaceKept)
}

// next returns the pause before the next try, and whether the retries are fast. ok is false if
// the client has to give up.
func (r *retries) next() (pause time.Duration, fast, ok bool) {
	if time.Now().Before(r.fastUntil) {
		pause = r.pause
		r.pause = min(2*r.pause, lastPause)
		return pause/2 + rand.N(pause/2+1), true, true
	}
	if r.left--; r.left <= 0 {
		return 0, false, false
	}
	return r.delay + rand.N(r.delay+1), false, true
}

// A connector opens a connection to a server. It is either connect or dial.
type connector func(context.Context, endpoint, *Options) (*conn, error)

// tryServers connects to one server after another, and runs f with each connection. It stops
// when f succeeds or returns an error other than errAgain. After the last server it begins
// again, as long as r allows. f must close the connection, or keep it for later use.
func (l *Locker) tryServers(ctx context.Context, r *retries, open connector, f func(*conn) error) error {
	for {
		err := l.tryEachOnce(ctx, open, f)
		if !errors.Is(err, errAgain) {
			return err
		}
		if isNoLeader(err) && !r.hadNoLeader {
			r.hadNoLeader = true // retry fast, because an election is usually over soon
			r.retryFast()
			if l.opts.Try {
				r.fastUntil = time.Now().Add(electionTime)
			}
		}
		pause, fast, ok := r.next()
		if !ok || !fast && keys.Refused(err) { // a refused key gets no slow retries: they would fail too
			err = fmt.Errorf("%w at %s: %w", ErrNoServer, describe(l.servers.order()), err)
			if l.opts.Hooks.Down != nil {
				l.opts.Hooks.Down(err)
			}
			return err
		}
		if !fast {
			l.opts.Hooks.Retry(pause, err)
		}
		if err := sleep(ctx, pause); err != nil {
			return err
		}
	}
}

// tryEachOnce tries each server once. If all servers fail, it returns the last error, with two
// exceptions. It prefers the answer "no leader", which says more than a failed connection. And it
// returns a refusal of the key only if all servers refused it, because a server that is down now
// may accept the key later.
func (l *Locker) tryEachOnce(ctx context.Context, open connector, f func(*conn) error) error {
	var reported error
	for _, at := range l.servers.order() {
		c, err := open(ctx, at, &l.opts)
		if err == nil {
			if err = f(c); !errors.Is(err, errAgain) {
				l.servers.promote(at)
				return err
			}
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if !isNoLeader(reported) && (reported == nil || !keys.Refused(err)) {
			reported = err
		}
	}
	return reported
}

func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
