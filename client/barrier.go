package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

const (
	// maxBarrier is the largest number of processes in a [Barrier].
	maxBarrier = transport.MaxWatches
	// doubtAfter is how long nobody must have answered for a process before Barrier.Doubt is called. It
	// is longer than an election, and than the restart of a node.
	doubtAfter = 5 * time.Second
)

// errUnasked is the reason for a doubt while no server answers.
var errUnasked = errors.New("cannot ask the cluster (try lockctl status)")

// A Barrier waits for processes on any hosts to end.
//
// It watches the processes of this host itself, and asks the cluster about the others. If no node has
// found a process, it also asks the pidstatd of that host. A process counts as ended only on evidence:
// while nobody can answer for it, the Barrier waits. A process that starts after the call of Wait is never
// taken for the one that had its pid.
//
// In a container, "localhost" means the container. Its host name also means the host, if the cluster knows one.
type Barrier struct {
	Processes []Process
	Any       bool   // open when one process has ended, instead of all
	Config    Config // names the cluster

	// PidstatPort, if not 0, makes the Barrier ask only the pidstatds on this UDP port.
	PidstatPort uint16

	// Ended, if not nil, is called for each process that has ended. Wait's goroutine makes the calls.
	Ended func(Process)
	// Alive is like Ended, for a process that has been found, at first or after a doubt.
	Alive func(Process)
	// Doubt is like Ended, for a process for which nobody has answered for some seconds. It is called at
	// most once for each host. The reason includes the remedy.
	Doubt func(p Process, reason error)
}

// Wait returns when the barrier opens. The result lists the processes that have ended, in that order
// and each once, also after an error. The error is the context's, or says that a process is invalid. It is
// [pidprobe.ErrNoHost] if neither the cluster nor the name service knows a host.
func (b Barrier) Wait(ctx context.Context) (ended []Process, err error) {
	w, err := b.begin(ctx)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer w.askers.Wait()
	defer cancel()
	w.startAskers(ctx)
	var review <-chan time.Time
	for err == nil && len(w.left) > 0 && (!b.Any || len(w.ended) == 0) {
		if review == nil && len(w.unsure) > 0 {
			review = time.After(time.Second)
		}
		select {
		case <-ctx.Done():
			err = context.Cause(ctx)
		case n := <-w.news:
			err = w.note(ctx, n)
		case <-review:
			review = nil
			w.review(ctx)
		}
	}
	return w.ended, err
}

// barrierWait is one call of Wait. Other goroutines only send it news.
type barrierWait struct {
	Barrier
	direct *directWatch
	news   chan processNews
	askers sync.WaitGroup

	left    map[Process]*awaited
	unsure  map[Process]time.Time // since when nobody answers for a process
	ended   []Process
	doubted map[string]bool // by host
}

// awaited is what the cluster and the host itself last said about a process.
type awaited struct {
	cluster, direct ProcessStatus
	hostExists      bool
	// found means that a node has found the process. A pidstatd then no longer counts: it may see
	// another boot or pid namespace.
	found      bool
	stopDirect context.CancelFunc // nil until the host is asked
	shared     *sharedName        // nil unless the name may mean both this container and its host
}

type processNews struct {
	Process
	ProcessStatus
	direct bool
}

func (b Barrier) begin(ctx context.Context) (*barrierWait, error) {
	w := &barrierWait{
		Barrier: b, news: make(chan processNews, 64),
		left: make(map[Process]*awaited), unsure: make(map[Process]time.Time), doubted: make(map[string]bool),
	}
	probe := &pidprobe.Client{Port: b.PidstatPort, Since: time.Now()}
	for _, p := range b.Processes {
		if p.PID < 1 {
			return nil, fmt.Errorf("%.300q: %w", p, pidprobe.ErrPID)
		}
		if probe.Names == nil && !probe.Local(p.Host) && net.ParseIP(p.Host) == nil {
			probe.Names = []string{locker.FQDN()} // only if needed, because FQDN may take a second
		}
		w.left[p], w.unsure[p] = new(awaited), time.Now()
	}
	switch {
	case len(w.left) > maxBarrier:
		return nil, fmt.Errorf("%d processes are too many: a barrier can have at most %d", len(w.left), maxBarrier)
	case len(w.left) == 0 && b.Any:
		return nil, errors.New("a barrier with Any needs at least one process")
	}
	var err error
	if probe.Port == 0 {
		probe.Port, err = pidprobe.Port(ctx, "")
	}
	w.direct = &directWatch{probe: probe}
	return w, err
}

func (w *barrierWait) send(ctx context.Context, n processNews) {
	select {
	case w.news <- n:
	case <-ctx.Done():
	}
}

func (w *barrierWait) startAskers(ctx context.Context) {
	var remote []Process
	shared := make(map[locker.Process]bool)
	for p, a := range w.left {
		local := w.direct.probe.Local(p.Host)
		if local && w.PidstatPort == 0 && mayShareName(p.Host) {
			a.shared, shared[locker.Process(p)] = new(sharedName), true
		}
		if local || w.PidstatPort != 0 {
			w.askHost(ctx, p)
		}
		if !local && w.PidstatPort == 0 || a.shared != nil {
			remote = append(remote, p)
		}
	}
	if len(remote) > 0 {
		w.askers.Go(func() { w.askCluster(ctx, remote, shared) })
	}
}

// askCluster sends the cluster's news about some processes, through all outages.
func (w *barrierWait) askCluster(ctx context.Context, list []Process, shared map[locker.Process]bool) {
	var pauses seek.Backoff
	watch := newProcessWatch(list, func(p Process, s ProcessStatus) { w.send(ctx, processNews{Process: p, ProcessStatus: s}) })
	watch.Began, watch.OnlyOutside = w.direct.probe.Since, shared
	var c *Client
	for ctx.Err() == nil {
		var err error
		if c == nil {
			c, err = NewClient(w.Config)
		}
		if err == nil {
			err = watch.Try(ctx, c.group)
		}
		if err == nil {
			return
		}
		watch.Doubt(fmt.Errorf("%w: %v", errUnasked, err))
		_ = ctxtime.Sleep(ctx, pauses.Next()) // the loop checks ctx
	}
}

// askHost begins to ask the host of a process itself, unless that is done already or does not count.
func (w *barrierWait) askHost(ctx context.Context, p Process) {
	a := w.left[p]
	if a.found || a.stopDirect != nil {
		return
	}
	ctx, a.stopDirect = context.WithCancel(ctx)
	w.askers.Go(func() { w.direct.watch(ctx, p, func(s ProcessStatus) { w.send(ctx, processNews{p, s, true}) }) })
}

// note applies news. An error ends the wait.
func (w *barrierWait) note(ctx context.Context, n processNews) error {
	p, a := n.Process, w.left[n.Process]
	switch {
	case a == nil, n.direct && a.found:
		return nil
	case a.shared != nil:
		w.noteShared(n, a)
		return nil
	case n.Verdict == pidprobe.Dead:
		w.end(p)
		return nil
	case n.direct:
		a.direct = n.ProcessStatus
	case n.Verdict == pidprobe.Alive:
		a.cluster, a.found = n.ProcessStatus, true
		a.leaveHost()
	default:
		a.cluster = n.ProcessStatus
		w.askHost(ctx, p)
	}
	if !errors.Is(n.Doubt, pidprobe.ErrNoHost) && !errors.Is(n.Doubt, ErrNoNode) && !errors.Is(n.Doubt, errUnasked) {
		a.hostExists = true
	}
	if !a.hostExists && a.direct.Doubt != nil && (a.cluster.Doubt != nil || w.PidstatPort != 0) {
		return a.direct.Doubt
	}
	w.setAlive(p, a.cluster.Verdict == pidprobe.Alive || a.direct.Verdict == pidprobe.Alive)
	return nil
}

// setAlive notes whether somebody answers for a process.
func (w *barrierWait) setAlive(p Process, alive bool) {
	switch _, unsure := w.unsure[p]; {
	case alive:
		delete(w.unsure, p)
		if unsure && w.Alive != nil {
			w.Alive(p)
		}
	case !unsure:
		w.unsure[p] = time.Now()
	}
}

func (a *awaited) leaveHost() {
	a.direct = ProcessStatus{}
	if a.stopDirect != nil {
		a.stopDirect()
	}
}

func (w *barrierWait) end(p Process) {
	w.left[p].leaveHost()
	delete(w.left, p)
	delete(w.unsure, p)
	w.ended = append(w.ended, p)
	if w.Ended != nil {
		w.Ended(p)
	}
}

// review turns to the hosts if the cluster is slow, and reports the doubts that have lasted.
func (w *barrierWait) review(ctx context.Context) {
	for p, since := range w.unsure {
		w.askHost(ctx, p)
		a := w.left[p]
		reason := cmp.Or(a.cluster.Doubt, a.direct.Doubt)
		if w.Doubt == nil || reason == nil || w.doubted[p.Host] || time.Since(since) < doubtAfter {
			continue
		}
		if errors.Is(reason, errUnasked) && a.direct.Doubt != nil { // the site may have no cluster at all
			reason = fmt.Errorf("%w; %w", reason, a.direct.Doubt)
		}
		w.doubted[p.Host] = true
		w.Doubt(p, reason)
	}
}
