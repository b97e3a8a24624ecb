package seek

import (
	"context"
	"slices"
	"strings"
	"time"
)

// Stagger is the head start of a server over the next one.
const Stagger = 250 * time.Millisecond

// LocalPatience is longer than an election: see [Server.Patience].
const LocalPatience = 5 * time.Second

// Patience returns how late a server's answer may be before the client asks whether others are faster.
// The node of the client's own host gets more time. It is late when the whole cluster is, and the TLS
// handshakes of all jobs of a farm would then keep the servers from recovering.
func (s Server) Patience() time.Duration {
	if s.IsLocal() {
		return LocalPatience
	}
	return Stagger
}

// IsLocal reports whether the server is listed as the node of the client's own host.
func (s Server) IsLocal() bool {
	return strings.HasPrefix(s.Name, "localhost:") || strings.HasPrefix(s.Name, "/")
}

// lookupTime limits the lookup of a name. It allows for one name server that does not answer.
const lookupTime = 10 * time.Second

// Race is one search for a live server.
type Race[T any] struct {
	List *List
	// Open connects to a server, within a time limit of its own. It should include a harmless round
	// trip, because the kernel accepts connections for a server that hangs. Several calls can run at
	// once. The context may end when Run returns.
	Open func(context.Context, Server) (T, error)
	// Discard closes a result of Open that has not won.
	Discard func(T)

	// First, if not zero, is tried before the list.
	First Server
	// Patience applies if the race begins with a local server. Unless that server fails, no other
	// host is tried for so long.
	Patience time.Duration
	// Tried, if not nil, lets the caller go on with the other servers when the winner has failed it.
	// Run adds the servers that fail, are overtaken, or win. It fails when no other server is left.
	Tried map[Server]bool
	// Standalone, if not nil, reports whether a server shares no state with the others. All clients
	// must choose the same one of such servers, so it wins only if all earlier servers have failed.
	Standalone func(T) bool
}

// Failure is the error of one server.
type Failure struct {
	Server Server
	Err    error
}

func (f *Failure) Error() string { return f.Err.Error() }
func (f *Failure) Unwrap() error { return f.Err }

// Errors has a [*Failure] for each server that has failed. It is empty if all were tried before.
type Errors []error

func (e Errors) Unwrap() []error { return e }

func (e Errors) Error() string {
	if len(e) == 0 {
		return "all servers have been tried"
	}
	texts := make([]string, len(e))
	for i, err := range e {
		texts[i] = err.Error()
	}
	return strings.Join(texts, "; ")
}

// Run returns the first result of Open, and moves its server to the front of the list. The error is
// the cause of ctx, or [Errors] when each server has failed. While Run waits for a silent server, it
// retries the servers that have failed: they may only be restarting or electing a leader.
func (r Race[T]) Run(ctx context.Context) (T, Server, error) {
	if r.Tried == nil {
		r.Tried = make(map[Server]bool)
	}
	h := heat[T]{Race: r}
	won, overtaken, err := h.run(ctx, true)
	if len(overtaken) > 0 && r.Standalone != nil && r.Standalone(won.value) {
		r.Discard(won.value)
		won, overtaken, err = h.run(ctx, false)
	}
	for _, s := range slices.Concat(h.failed, overtaken) {
		r.Tried[s] = true
		r.List.Demote(s)
	}
	if err == nil {
		r.Tried[won.server] = true
		r.List.Promote(won.server)
	}
	return won.value, won.server, err
}

// heat is the state of one call of Run. A Server without an address stands for the lookup of its name.
type heat[T any] struct {
	Race[T]
	fresh   []Server // not started yet
	running []Server // in the order of their starts
	spare   []Server // tried already, and not running
	failed  []Server
	errs    Errors
}

// outcome is the result of one attempt.
type outcome[T any] struct {
	server Server
	value  T
	addrs  []Server // the result of a lookup
	err    error
}

// run returns the winner, and the servers that started before it and have not answered.
func (h *heat[T]) run(ctx context.Context, staggered bool) (won outcome[T], overtaken []Server, err error) {
	h.lineUp()
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan outcome[T])
	defer h.drain(outcomes)
	defer cancel()
	timer := time.NewTimer(Stagger)
	defer timer.Stop()
	var patientUntil time.Time
	if len(h.fresh) > 0 && h.fresh[0].IsLocal() {
		patientUntil = time.Now().Add(h.Patience)
	}
	start := func(queue *[]Server) {
		s := (*queue)[0]
		*queue, h.running = (*queue)[1:], append(h.running, s)
		timer.Reset(Stagger)
		go func() { outcomes <- h.attempt(ctx, s) }()
	}
	for due := false; len(h.fresh) > 0 || slices.ContainsFunc(h.running, h.isUntried); {
		switch {
		case due && !staggered:
		case len(h.fresh) > 0 && !h.fresh[0].IsLocal() && slices.ContainsFunc(h.running, Server.IsLocal) && time.Now().Before(patientUntil):
			timer.Reset(time.Until(patientUntil))
		case len(h.fresh) > 0:
			start(&h.fresh)
		case due && len(h.spare) > 0:
			start(&h.spare)
		case due:
			timer.Reset(Stagger)
		}
		select {
		case <-timer.C:
			due = true
		case o := <-outcomes:
			due = false
			i := slices.Index(h.running, o.server)
			h.running = slices.Delete(h.running, i, i+1)
			switch {
			case o.isOpen():
				return o, h.running[:i], nil
			case ctx.Err() != nil:
				return won, nil, context.Cause(ctx)
			case o.err != nil:
				h.noteFailure(o.server, o.err)
			default:
				h.add(o.addrs)
			}
		}
	}
	return won, nil, h.errs
}

func (o *outcome[T]) isOpen() bool { return o.err == nil && o.server.Addr != "" }

func (h *heat[T]) isUntried(s Server) bool { return !h.Tried[s] }

func (h *heat[T]) lineUp() {
	h.fresh, h.running, h.spare = nil, nil, nil
	var servers []Server
	if h.First != (Server{}) {
		servers = append(servers, h.First)
	}
	for _, name := range h.List.Names() {
		servers = append(servers, named(name))
	}
	h.add(servers)
}

// add makes servers the next ones to start.
func (h *heat[T]) add(servers []Server) {
	var next []Server
	for _, s := range servers {
		switch {
		case slices.Contains(next, s) || slices.Contains(h.running, s) || slices.Contains(h.spare, s):
		case h.Tried[s]:
			h.spare = append(h.spare, s)
		default:
			next = append(next, s)
		}
	}
	h.fresh = append(next, h.fresh...)
}

func (h *heat[T]) attempt(ctx context.Context, s Server) outcome[T] {
	o := outcome[T]{server: s}
	if s.Addr != "" {
		o.value, o.err = h.Open(ctx, s)
		return o
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTime)
	defer cancel()
	o.addrs, o.err = h.List.resolve(ctx, s.Name)
	return o
}

func (h *heat[T]) noteFailure(s Server, err error) {
	if !h.Tried[s] {
		h.Tried[s] = true
		h.failed, h.errs = append(h.failed, s), append(h.errs, &Failure{s, err})
	}
	h.spare = append(h.spare, s)
}

// drain waits for the attempts that have been cancelled.
func (h *heat[T]) drain(outcomes <-chan outcome[T]) {
	for range h.running {
		if o := <-outcomes; o.isOpen() {
			h.Discard(o.value)
		}
	}
}
