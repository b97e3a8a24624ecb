package pidwatch

import (
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/internal/ident"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// Local is the Source for the processes of this host.
type Local struct {
	node      string
	tag       string
	container bool
	maxFiles  int
	open      func(dead func(pidprobe.Process)) (liveness.Processes, error)

	mu      sync.Mutex
	procs   liveness.Processes // nil until the first watch
	watched map[pidprobe.Process]map[*localWatch]struct{}
	count   int
	closed  bool
}

type localWatch struct{ tell func(Report) }

// NewLocal returns the Source of a node that runs in the given boot. It calls open at the first watch.
func NewLocal(node, boot string, open func(dead func(pidprobe.Process)) (liveness.Processes, error)) *Local {
	return &Local{
		node: node, tag: tagOf(boot), container: inContainer(boot), maxFiles: fileShare(), open: open,
		watched: make(map[pidprobe.Process]map[*localWatch]struct{}),
	}
}

func inContainer(boot string) bool { return !ident.ParseBoot(boot).OnHost() }

// fileShare returns how many descriptors the watches may use. The rest is for locks.
func fileShare() int {
	limit := syscall.Rlimit{Cur: 1024}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // after a failure, the usual limit applies
	return int(min(limit.Cur/5, MaxWatches))
}

// Watch implements Source.
func (l *Local) Watch(p transport.Watched, tell func(Report)) (stop func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &localWatch{tell}
	key, report := l.add(p, w)
	tell(report)
	return func() { l.remove(key, w) }
}

// add returns the first report of a watch. It keeps the watch only if the process is alive.
func (l *Local) add(p transport.Watched, w *localWatch) (key pidprobe.Process, _ Report) {
	start, tag := splitBirth(p.Birth)
	if tag != "" && tag != l.tag {
		return key, l.failure(errors.New("it belongs to another boot"))
	}
	err := l.start()
	if err != nil {
		return key, l.failure(err)
	}
	key, err = l.procs.Identify(pidprobe.Process{PID: p.PID})
	switch missing := errors.Is(err, pidprobe.ErrDead); {
	case missing && tag == "" && l.container:
		return key, Unknown("node %s runs in a container, and finds no such process there: run a node on the host itself", l.node)
	case missing, ident.StartsDiffer(start, key.Start):
		return key, ended
	case key.Start == 0: // /proc hides the process, so an older watch of this pid may be for another one
		key.Host = fmt.Sprintf("%p", w)
	}
	if l.count >= MaxWatches || l.watched[key] == nil && len(l.watched) >= l.maxFiles {
		return key, l.failure(errors.New("it has too many watches: wait until some end, or raise its limit of open files"))
	}
	if l.watched[key] == nil {
		err = l.procs.Watch(key)
		if err != nil {
			return key, l.failure(err)
		}
		l.watched[key] = make(map[*localWatch]struct{})
	}
	l.watched[key][w] = struct{}{}
	l.count++
	return key, Report{State: transport.ProcessAlive, Birth: birthOf(max(start, key.Start), l.tag)}
}

func (l *Local) start() error {
	switch {
	case l.closed:
		return errors.New("the node is stopping")
	case l.procs != nil:
		return nil
	}
	procs, err := l.open(l.died)
	if err == nil {
		l.procs = procs
	}
	return err
}

func (l *Local) failure(err error) Report {
	return Unknown("node %s cannot watch the process: %v", l.node, err).retried()
}

func (l *Local) remove(key pidprobe.Process, w *localWatch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.watched[key][w]; !ok {
		return
	}
	delete(l.watched[key], w)
	l.count--
	if len(l.watched[key]) == 0 {
		delete(l.watched, key)
		l.procs.Unwatch(key)
	}
}

func (l *Local) died(key pidprobe.Process) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for w := range l.watched[key] {
		w.tell(ended)
	}
	l.count -= len(l.watched[key])
	delete(l.watched, key)
}

// Idle reports whether no process is watched.
func (l *Local) Idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.count == 0
}

// Close ends all watches, without a report.
func (l *Local) Close() error {
	l.mu.Lock()
	procs := l.procs
	l.closed = true
	l.mu.Unlock()
	if procs == nil {
		return nil
	}
	return procs.Close()
}
