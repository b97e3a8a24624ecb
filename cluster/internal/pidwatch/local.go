package pidwatch

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/internal/host/continued"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// Local is the Source for the processes of this host.
type Local struct {
	// HostsName, if not empty, is the name of the host around the container of this node, which has no name of its own.
	HostsName string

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
		node: node, tag: birth.Tag(boot), container: inContainer(boot), maxFiles: fileShare(), open: open,
		watched: make(map[pidprobe.Process]map[*localWatch]struct{}),
	}
}

func inContainer(boot string) bool { return !ident.ParseBoot(boot).OnHost() }

// fileShare returns how many descriptors the watches may use. The rest is for locks.
func fileShare() int {
	limit := syscall.Rlimit{Cur: 1024}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // after a failure, the usual limit applies
	return int(min(limit.Cur/5, maxWatches))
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
	born := birth.Parse(p.Birth)
	switch {
	case born.Tag != "" && born.Tag != l.tag:
		return key, l.failure(errors.New("it belongs to another boot"))
	case born.Tag == "" && l.meansHost(p.Host):
		return key, unknownReport("node %s runs in a container with the name of its host, and cannot see the host's processes: run a node on the host itself", l.node)
	}
	err := l.start()
	if err != nil {
		return key, l.failure(err)
	}
	key, err = l.find(p, born)
	switch missing := errors.Is(err, pidprobe.ErrDead); {
	case errors.Is(err, errReused):
		return key, ended
	case missing && born.Tag == "" && l.container:
		reason := "node " + l.node + " runs in a container, and finds no such process there: run a node on the host itself"
		return key, Report{State: transport.ProcessContained, Reason: reason}
	case missing:
		return key, ended
	case err != nil && born.Container != "":
		return key, l.failure(err)
	case key.Start == 0: // /proc hides the process, so an older watch of this pid may be for another one
		key.Host = fmt.Sprintf("%p", w)
	}
	if l.count >= maxWatches || l.watched[key] == nil && len(l.watched) >= l.maxFiles {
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
	born.Start, born.Tag = cmp.Or(born.Start, key.Start), l.tag
	return key, Report{State: transport.ProcessAlive, Birth: born.String()}
}

// meansHost reports whether a name or an address means the host around this node's container.
func (l *Local) meansHost(name string) bool {
	return l.HostsName != "" && (ident.MeansHost(name, l.HostsName) || net.ParseIP(name) != nil)
}

// errReused says that the process of a watch has ended, because a later process has its pid.
var errReused = errors.New("a later process has the pid")

// find returns the process of a watch. The error is pidprobe.ErrDead if no process has the pid, or errReused.
//
// A barrier detects the reuse of a pid after its start, as long as the hosts' clocks run at the same rate, to within
// two percent.
func (l *Local) find(p transport.Watched, born birth.Birth) (pidprobe.Process, error) {
	if born.Container != "" {
		if !l.procs.KnowsNamespaces() || l.container {
			return pidprobe.Process{}, errors.New("it cannot look into containers")
		}
		return l.procs.Locate(pidprobe.Process{PID: p.PID, Start: born.Start}, born.Container)
	}
	key, err := l.procs.Identify(pidprobe.Process{PID: p.PID, Bare: l.procs.KnowsNamespaces()})
	youngerThanWatch := born.Start == 0 && l.procs.YoungerThan(key, p.Age)
	if youngerThanWatch || ident.StartsDiffer(born.Start, key.Start) {
		inJob, doubt := continued.Find(p.PID)
		if inJob == 0 && doubt == nil {
			return key, errReused
		}
		key.Start = cmp.Or(born.Start, 1) // the host's later process must not prolong the watch
	}
	return key, err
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
	return unknownReport("node %s cannot watch the process: %v", l.node, err).retried()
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
