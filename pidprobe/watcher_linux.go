package pidprobe

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/continued"
)

// pollEvery is the time between two checks of the processes without a pidfd.
const pollEvery = 500 * time.Millisecond

// Watcher reports the end of processes of this host. Each process needs one descriptor and
// about 200 bytes. A Watcher needs no thread, and no processor time while no process ends.
//
// A Watcher uses at most three quarters of the descriptors that this program may open
// (RLIMIT_NOFILE). It need not raise that limit: Go's runtime raises the soft limit to the hard
// limit at the start. The Watcher may get no pidfd for a process, because it has used up its share
// or because the kernel is older than 5.3. It then polls the process twice a second, calls the
// function warn of [NewWatcher], and switches to a pidfd as soon as it can get one.
//
// Invariant: each watch in watches is also in byFD if it has a pidfd, and otherwise in polled.
type Watcher struct {
	dead func(Process)
	warn func(error)

	// set is the epoll set. Go's runtime poller waits for it, so no thread blocks. Watcher.wake
	// sets a read deadline on it to make Watcher.loop run without an event.
	set   *os.File
	setFD int
	done  chan struct{} // closed when the loop has ended

	mu       sync.Mutex
	closed   bool
	watches  map[Process]*watch
	byFD     map[int32]*watch
	polled   map[*watch]struct{}
	pollAt   time.Time // when to check the processes in polled next
	deadline time.Time // when the loop runs next; zero if it only waits for events
	gone     []Process // processes that have ended, and that the loop will report
	warning  error     // the loop passes it to the function warn
	seq      int32     // the last watch.seq that was given out
	budget   int       // the largest number of pidfds
}

// watch is a watched process.
type watch struct {
	process    Process // as the caller gave it to Watch
	identified Process // a copy of process; if Start was 0 and Watch got no pidfd, Watch has filled in Start
	seeking    bool    // a continued job may have the bare pid, but its process is not found; see Watcher.follow
	doubt      error   // see Watcher.Doubt
	fd         int32   // the pidfd, or -1
	seq        int32   // distinguishes epoll events of this watch from those of an earlier one with the same fd
}

// NewWatcher starts a Watcher. The Watcher calls the function dead once for each process that
// has ended. It calls the function warn, if not nil, when it has to poll processes for lack of
// pidfds. Both are called from the Watcher's one goroutine, with no lock held. They may call
// Watch and Unwatch, but not Close.
func NewWatcher(dead func(Process), warn func(error)) (*Watcher, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cannot create an epoll set for processes: %w", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil { // NewFile uses the poller only for non-blocking descriptors
		unix.Close(fd)
		return nil, fmt.Errorf("cannot set up the epoll set for processes: %w", err)
	}
	continued.Prepare()
	if warn == nil {
		warn = func(error) {}
	}
	w := &Watcher{
		dead:    dead,
		warn:    warn,
		set:     os.NewFile(uintptr(fd), "epoll set of processes"),
		setFD:   fd,
		done:    make(chan struct{}),
		watches: make(map[Process]*watch),
		byFD:    make(map[int32]*watch),
		polled:  make(map[*watch]struct{}),
		budget:  fdBudget(),
	}
	conn, err := w.set.SyscallConn()
	if err == nil {
		err = w.set.SetReadDeadline(time.Time{}) // fails if the runtime's poller does not support it
	}
	if err != nil {
		w.set.Close()
		return nil, fmt.Errorf("cannot wait for the epoll set of processes: %w", err)
	}
	go w.loop(conn)
	return w, nil
}

// Watch begins to watch a process. The Watcher then reports its death once. If the process has
// already ended, the Watcher reports that at once. Watching a process a second time changes
// nothing. The error is [ErrPID] or [ErrClosed].
func (w *Watcher) Watch(p Process) error {
	if p.PID < 1 {
		return ErrPID
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return ErrClosed
	}
	if _, ok := w.watches[p]; ok {
		return nil
	}
	e := &watch{process: p, identified: p, fd: -1}
	w.watches[p] = e
	if p.ofAnotherBoot() {
		w.report(e)
		return nil
	}
	switch err := w.open(e); err {
	case nil:
	case ErrDead:
		w.ended(e)
		w.wake(time.Now())
	default:
		if len(w.polled) == 0 {
			w.pollAt = time.Now().Add(pollEvery)
			w.warning = fmt.Errorf("cannot get a pidfd for process %d, and maybe others, so they are checked every %v: %w", p.PID, pollEvery, err)
			w.wake(time.Now())
		}
		w.polled[e], e.doubt = struct{}{}, p.verify()
		if st, ok := readStat(p.PID); ok && p.Start == 0 {
			e.identified.Start = st.start
		}
	}
	return nil
}

// Doubt returns nil unless the pid of a watched process may belong to another one. The error is then an
// [ErrUnsure] that says why, and also an [io/fs.ErrPermission] if /proc hides the process. The end of whichever
// process has the pid is still reported.
func (w *Watcher) Doubt(p Process) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.watches[p]; e != nil && e.doubt != ErrDead {
		return e.doubt
	}
	return nil
}

// YoungerThan reports whether an identified process has certainly started less than d ago. d may come from the
// clock of another host.
func (w *Watcher) YoungerThan(p Process, d time.Duration) bool { return p.youngerThan(d) }

// Identify calls the function [Identify]. Identify and Locate are also methods, so that a caller
// can use a Watcher through one interface for all access to processes.
func (w *Watcher) Identify(p Process) (Process, error) { return Identify(p) }

// Locate calls the function [Locate].
func (w *Watcher) Locate(p Process, namespace string) (Process, error) { return Locate(p, namespace) }

// Unwatch ends a watch. If the process has just ended, its death may still be reported.
func (w *Watcher) Unwatch(p Process) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e, ok := w.watches[p]; ok && !w.closed {
		w.drop(e)
	}
}

// Len returns the number of watched processes, and how many of them are polled for lack of a
// pidfd.
func (w *Watcher) Len() (all, polled int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.watches), len(w.polled)
}

// Close ends all watches. After it has returned, the Watcher reports no more deaths.
func (w *Watcher) Close() error {
	w.mu.Lock()
	first := !w.closed
	w.closed = true
	w.mu.Unlock()
	var err error
	if first {
		err = w.set.Close()
	}
	<-w.done
	return err
}

// open opens a pidfd for the process and adds it to the epoll set. It returns [ErrDead] if the
// process has ended, or the reason why it cannot be watched by a pidfd.
func (w *Watcher) open(e *watch) error {
	if len(w.byFD) >= w.budget {
		return errBudget
	}
	fd, err := unix.PidfdOpen(int(e.identified.PID), 0)
	switch {
	case err == nil:
	case err == unix.ESRCH, e.identified.verify() == ErrDead:
		// If a thread has reused the pid, pidfd_open(2) fails with another error than ESRCH. The
		// start time then shows that the process has ended.
		return ErrDead
	default:
		return err
	}
	e.doubt = e.identified.verify()
	if e.doubt == ErrDead {
		unix.Close(fd)
		return ErrDead
	}
	w.seq++
	ev := unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd), Pad: w.seq}
	if err := unix.EpollCtl(w.setFD, unix.EPOLL_CTL_ADD, fd, &ev); err != nil {
		unix.Close(fd)
		return err
	}
	e.fd, e.seq = int32(fd), w.seq
	w.byFD[e.fd] = e
	return nil
}

// follow is called when e.identified has ended. It reports whether the watch goes on, because its pid is bare, and
// a process of a continued job has that pid too. If it cannot wait for that process, the watch is polled.
func (w *Watcher) follow(e *watch) bool {
	for e.process.Bare {
		w.detach(e)
		ours, doubt := continued.Find(e.process.PID)
		if ours == 0 && doubt == nil {
			break
		}
		if doubt == nil {
			e.identified = Process{PID: ours}
			doubt = w.open(e)
		}
		if doubt == ErrDead {
			continue
		}
		e.seeking = doubt != nil
		if e.seeking {
			w.polled[e], e.doubt = struct{}{}, unsuref("%v", doubt)
			w.wake(time.Now().Add(pollEvery))
		}
		return true
	}
	return false
}

// drop forgets a watch.
func (w *Watcher) drop(e *watch) {
	delete(w.watches, e.process)
	w.detach(e)
}

// detach ends the wait for e.identified. It removes the pidfd from the epoll set explicitly, because closing it
// may not be enough: a child between fork and exec has a copy of the descriptor, which would
// keep the pidfd in the set.
func (w *Watcher) detach(e *watch) {
	delete(w.polled, e)
	if e.fd >= 0 {
		_ = unix.EpollCtl(w.setFD, unix.EPOLL_CTL_DEL, int(e.fd), nil)
		unix.Close(int(e.fd))
		delete(w.byFD, e.fd)
		e.fd = -1
	}
}

// report ends a watch whose process has ended, and makes the loop call the function dead.
func (w *Watcher) report(e *watch) {
	w.drop(e)
	w.gone = append(w.gone, e.process)
	w.wake(time.Now())
}

// wake makes the loop run at the given time, or earlier.
func (w *Watcher) wake(at time.Time) {
	if w.deadline.IsZero() || at.Before(w.deadline) {
		w.deadline = at
		_ = w.set.SetReadDeadline(at)
	}
}

func (w *Watcher) loop(conn syscall.RawConn) {
	defer close(w.done)
	events := make([]unix.EpollEvent, 128)
	n := 0
	ready := func(fd uintptr) bool {
		n = epollNow(int(fd), events)
		return n > 0
	}
	for {
		n = 0
		err := conn.Read(ready)
		timedOut := errors.Is(err, os.ErrDeadlineExceeded)
		if err != nil && !timedOut {
			break // closed: Read has no other errors
		}
		gone, warning := w.take(events[:n], timedOut)
		if warning != nil {
			w.warn(warning)
		}
		for _, p := range gone {
			w.dead(p)
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.watches {
		if e.fd >= 0 {
			unix.Close(int(e.fd)) // no EPOLL_CTL_DEL: the set is closed, and its descriptor may be reused
		}
	}
	clear(w.watches)
	clear(w.byFD)
	clear(w.polled)
}

// take removes the watches whose processes have ended, and returns these processes. If the
// result warning is not nil, the loop must pass it to the function warn. timedOut means that
// the deadline has passed.
func (w *Watcher) take(events []unix.EpollEvent, timedOut bool) (gone []Process, warning error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		return nil, nil
	}
	for _, ev := range events {
		if e := w.byFD[ev.Fd]; e != nil && e.seq == ev.Pad {
			w.ended(e)
		}
	}
	if timedOut {
		w.deadline = time.Time{}
		_ = w.set.SetReadDeadline(time.Time{})
		if now := time.Now(); len(w.polled) > 0 && !now.Before(w.pollAt) {
			w.poll()
			w.pollAt = now.Add(pollEvery)
		}
		if len(w.polled) > 0 {
			w.wake(w.pollAt)
		}
	}
	gone, warning = w.gone, w.warning
	w.gone, w.warning = nil, nil
	return gone, warning
}

// poll checks the processes without a pidfd, and opens a pidfd for them if it now can.
func (w *Watcher) poll() {
	for _, e := range slices.Collect(maps.Keys(w.polled)) {
		switch {
		case e.seeking:
			w.ended(e)
		case w.open(e) == nil:
			delete(w.polled, e)
		case checkOurs(e.identified) == Dead:
			w.ended(e)
		}
	}
}

// ended handles the end of e.identified. The caller must be the loop, or wake it.
func (w *Watcher) ended(e *watch) {
	goesOn := w.follow(e)
	if !goesOn {
		w.drop(e)
		w.gone = append(w.gone, e.process)
	}
}

// epollNow returns the number of events that are ready in an epoll set, without waiting.
func epollNow(fd int, events []unix.EpollEvent) int {
	for {
		n, err := unix.EpollWait(fd, events, 0)
		if err != unix.EINTR {
			return max(n, 0)
		}
	}
}

var errBudget = errors.New("too many processes for the limit of open files; raise it with ulimit -n, or LimitNOFILE= in systemd")

// fdBudget is the number of descriptors that this package may use: three quarters of the limit.
func fdBudget() int {
	var lim unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &lim); err != nil {
		return 768
	}
	return int(min(lim.Cur, 1<<30) / 4 * 3)
}
