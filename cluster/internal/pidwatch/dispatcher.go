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

// reviewEvery is how often a Dispatcher checks that each watch is at the right Source.
const reviewEvery = time.Second

var full = unknownReport("a node has %d watches, which is its limit: wait until some end", maxWatches).retried()

// A Place says where a process runs: in the boot with this tag or, without a tag, wherever this host name and pid lead.
type Place struct {
	host, tag string
	pid       int32 // 0 with a tag, so that all identified processes of a host have one Place
}

// A Dispatcher is a Source that keeps each watch at the Source that can answer for it now.
type Dispatcher struct {
	Shares *ledger.Ledger // counts the watches by user; may be nil, and must be set before the first watch

	route func(Place) Source
	wake  chan struct{}

	mu      sync.Mutex
	watches map[*dispatched]struct{}
	changed []*dispatched // started or stopped, but not yet passed on
	busy    bool          // since the last review, a watch has changed or has had a report
}

type dispatched struct {
	tell  func(Report)
	began time.Time

	// Dispatcher.mu guards these.
	process transport.Watched
	place   Place
	last    Report
	attempt int // reports for earlier attempts are ignored
	stopped bool

	// Only Run uses these.
	source Source
	stop   func()
}

// NewDispatcher returns a Dispatcher that does nothing yet: see [Dispatcher.Run]. If route returns nil, the watch
// waits without a report.
func NewDispatcher(route func(Place) Source) *Dispatcher {
	return &Dispatcher{route: route, wake: make(chan struct{}, 1), watches: make(map[*dispatched]struct{})}
}

// Watch implements Source.
func (d *Dispatcher) Watch(p transport.Watched, tell func(Report)) (stop func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if max(len(d.watches), len(d.changed)) >= maxWatches {
		return full.Watch(p, tell)
	}
	err := d.Shares.Take(p.User)
	if err != nil {
		return unknownReport("%v", err).retried().Watch(p, tell)
	}
	place := Place{host: p.Host, pid: p.PID}
	if born := birth.Parse(p.Birth); born.Tag == "" || born.Container == unsettled {
		p.Birth = ""
	} else {
		place = Place{host: p.Host, tag: born.Tag}
	}
	w := &dispatched{tell: tell, began: time.Now(), process: p, place: place, stop: func() {}}
	d.watches[w] = struct{}{}
	d.enqueue(w)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.end(w)
	}
}

// end stops a watch. The caller holds d.mu.
func (d *Dispatcher) end(w *dispatched) {
	if !w.stopped {
		w.stopped = true
		delete(d.watches, w)
		d.Shares.Return(w.process.User)
		d.enqueue(w)
	}
}

func (d *Dispatcher) enqueue(w *dispatched) {
	d.changed, d.busy = append(d.changed, w), true
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// Idle reports whether the Dispatcher has no watches.
func (d *Dispatcher) Idle() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.watches) == 0
}

// Run passes the watches on until ctx ends. rerouted returns a channel that is closed at the next
// change of the leader.
func (d *Dispatcher) Run(ctx context.Context, rerouted func() <-chan struct{}) {
	var review <-chan time.Time
	var reviewed map[Place]Source // the routes of the last review
	for newLeader := rerouted(); ; {
		all := true
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
			all = false
		case <-newLeader:
			newLeader = rerouted()
		case <-review:
			review = nil
		}
		routes := make(map[Place]Source)
		all = all && d.needsReview(reviewed)
		if all {
			reviewed = routes
		}
		for _, w := range d.due(all) {
			d.pass(w, routes)
		}
		if review == nil && !d.Idle() {
			review = time.After(reviewEvery)
		}
	}
}

// needsReview reports whether a watch may be at the wrong Source. While nothing happens, that takes
// one step for each host instead of one for each identified watch.
func (d *Dispatcher) needsReview(reviewed map[Place]Source) bool {
	d.mu.Lock()
	busy := d.busy
	d.mu.Unlock()
	for place, source := range reviewed {
		busy = busy || d.route(place) != source
	}
	return busy
}

// due returns the watches that have changed, or all.
func (d *Dispatcher) due(all bool) (list []*dispatched) {
	d.mu.Lock()
	defer d.mu.Unlock()
	list, d.changed = d.changed, nil
	if all {
		d.busy = false
		list = slices.AppendSeq(slices.Grow(list, len(d.watches)), maps.Keys(d.watches))
	}
	return list
}

// pass moves a watch to its Source, unless it is there already. routes caches the results of d.route.
func (d *Dispatcher) pass(w *dispatched, routes map[Place]Source) {
	d.mu.Lock()
	place, retry, stopped := w.place, w.last.Retry, w.stopped
	d.mu.Unlock()
	source, known := routes[place]
	switch {
	case stopped:
		source = nil
	case !known:
		source = d.route(place)
		routes[place] = source
	}
	if e, ok := source.(endedBefore); ok && w.began.Before(e.at) {
		source = ended
	}
	if source == w.source && !retry {
		return
	}
	d.mu.Lock()
	w.attempt++
	attempt, process := w.attempt, w.process
	process.Age += time.Since(w.began)
	if w.place != place { // the birth has just arrived, and the route was chosen without it
		source = nil
		d.enqueue(w)
	}
	d.mu.Unlock()
	w.stop()
	w.source, w.stop = source, func() {}
	if source != nil {
		w.stop = source.Watch(process, func(report Report) { d.heard(w, attempt, report) })
	}
}

func (d *Dispatcher) heard(w *dispatched, attempt int, report Report) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.busy = true
	if w.stopped || attempt != w.attempt || report == w.last {
		return
	}
	w.last = report
	if report.State == transport.ProcessAlive {
		w.process.Birth = report.Birth
		w.place = Place{host: w.place.host, tag: birth.Parse(report.Birth).Tag}
	}
	report.Retry = false // this Dispatcher retries
	w.tell(report)
	if report.State == transport.ProcessEnded {
		d.end(w)
	}
}
