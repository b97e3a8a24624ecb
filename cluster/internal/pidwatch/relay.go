package pidwatch

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/transport"
)

// reviewEvery is how often a Relay checks that each watch is at the right Source.
const reviewEvery = time.Second

var full = Unknown("a node has %d watches, which is its limit: wait until some end", MaxWatches).retried()

// A Place says where a process runs: in the boot with this tag or, without a tag, wherever this host name and pid lead.
type Place struct {
	host, tag string
	pid       int32 // 0 with a tag, so that all identified processes of a host have one Place
}

// A Relay is a Source that keeps each watch at the Source that can answer for it now.
type Relay struct {
	Shares *ledger.Ledger // counts the watches by user; may be nil, and must be set before the first watch

	route func(Place) Source
	wake  chan struct{}

	mu      sync.Mutex
	watches map[*relayed]struct{}
	changed []*relayed // started or stopped, but not yet passed on
	busy    bool       // since the last review, a watch has changed or has had a report
}

type relayed struct {
	tell  func(Report)
	began time.Time

	// Relay.mu guards these.
	process transport.Watched
	place   Place
	last    Report
	attempt int // reports for earlier attempts are ignored
	stopped bool

	// Only Run uses these.
	source Source
	stop   func()
}

// NewRelay returns a Relay that does nothing yet: see [Relay.Run]. If route returns nil, the watch
// waits without a report.
func NewRelay(route func(Place) Source) *Relay {
	return &Relay{route: route, wake: make(chan struct{}, 1), watches: make(map[*relayed]struct{})}
}

// Watch implements Source.
func (r *Relay) Watch(p transport.Watched, tell func(Report)) (stop func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if max(len(r.watches), len(r.changed)) >= MaxWatches {
		return full.Watch(p, tell)
	}
	err := r.Shares.Take(p.User)
	if err != nil {
		return Unknown("%v", err).retried().Watch(p, tell)
	}
	place := Place{host: p.Host, pid: p.PID}
	if born := birth.Parse(p.Birth); born.Tag == "" || born.Container == unsettled {
		p.Birth = ""
	} else {
		place = Place{host: p.Host, tag: born.Tag}
	}
	w := &relayed{tell: tell, began: time.Now(), process: p, place: place, stop: func() {}}
	r.watches[w] = struct{}{}
	r.enqueue(w)
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.end(w)
	}
}

// end stops a watch. The caller holds r.mu.
func (r *Relay) end(w *relayed) {
	if !w.stopped {
		w.stopped = true
		delete(r.watches, w)
		r.Shares.Return(w.process.User)
		r.enqueue(w)
	}
}

func (r *Relay) enqueue(w *relayed) {
	r.changed, r.busy = append(r.changed, w), true
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Idle reports whether the Relay has no watches.
func (r *Relay) Idle() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.watches) == 0
}

// Run passes the watches on until ctx ends. rerouted returns a channel that is closed at the next
// change of the leader.
func (r *Relay) Run(ctx context.Context, rerouted func() <-chan struct{}) {
	var review <-chan time.Time
	var reviewed map[Place]Source // the routes of the last review
	for newLeader := rerouted(); ; {
		all := true
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
			all = false
		case <-newLeader:
			newLeader = rerouted()
		case <-review:
			review = nil
		}
		routes := make(map[Place]Source)
		all = all && r.needsReview(reviewed)
		if all {
			reviewed = routes
		}
		for _, w := range r.due(all) {
			r.pass(w, routes)
		}
		if review == nil && !r.Idle() {
			review = time.After(reviewEvery)
		}
	}
}

// needsReview reports whether a watch may be at the wrong Source. While nothing happens, that takes
// one step for each host instead of one for each identified watch.
func (r *Relay) needsReview(reviewed map[Place]Source) bool {
	r.mu.Lock()
	busy := r.busy
	r.mu.Unlock()
	for place, source := range reviewed {
		busy = busy || r.route(place) != source
	}
	return busy
}

// due returns the watches that have changed, or all.
func (r *Relay) due(all bool) (list []*relayed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list, r.changed = r.changed, nil
	if all {
		r.busy = false
		list = slices.AppendSeq(slices.Grow(list, len(r.watches)), maps.Keys(r.watches))
	}
	return list
}

// pass moves a watch to its Source, unless it is there already. routes caches the results of r.route.
func (r *Relay) pass(w *relayed, routes map[Place]Source) {
	r.mu.Lock()
	place, retry, stopped := w.place, w.last.Retry, w.stopped
	r.mu.Unlock()
	source, known := routes[place]
	switch {
	case stopped:
		source = nil
	case !known:
		source = r.route(place)
		routes[place] = source
	}
	if e, ok := source.(endedBefore); ok && w.began.Before(e.at) {
		source = ended
	}
	if source == w.source && !retry {
		return
	}
	r.mu.Lock()
	w.attempt++
	attempt, process := w.attempt, w.process
	process.Age += time.Since(w.began)
	if w.place != place { // the birth has just arrived, and the route was chosen without it
		source = nil
		r.enqueue(w)
	}
	r.mu.Unlock()
	w.stop()
	w.source, w.stop = source, func() {}
	if source != nil {
		w.stop = source.Watch(process, func(report Report) { r.heard(w, attempt, report) })
	}
}

func (r *Relay) heard(w *relayed, attempt int, report Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.busy = true
	if w.stopped || attempt != w.attempt || report == w.last {
		return
	}
	w.last = report
	if report.State == transport.ProcessAlive {
		w.process.Birth = report.Birth
		w.place = Place{host: w.place.host, tag: birth.Parse(report.Birth).Tag}
	}
	report.Retry = false // this Relay retries
	w.tell(report)
	if report.State == transport.ProcessEnded {
		r.end(w)
	}
}
