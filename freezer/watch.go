package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// A watch supervises, for an Executor, all guards whose journals are in one directory. If a
// guard is killed, the watch thaws everything in that guard's journal. A guard that a signal has
// stopped cannot thaw, so the watch sends it SIGCONT at its deadline. Other programs may start guards
// too, so the watch learns of new journals from inotify(7). Pidfds report when guards end.
type watch struct {
	dir     string
	log     func(string, ...any)
	inotify *os.File

	mu      sync.Mutex
	guards  map[string]*os.File // pidfds of the guards, by the ID of the freeze
	unseen  bool                // there are guards in pid namespaces that we cannot see
	again   chan struct{}       // makes the goroutine of watch.retry try again after a failed thaw
	closing context.Context
	cancel  context.CancelFunc
	work    sync.WaitGroup
}

// watchPause is the time between two tries to thaw what could not be thawed.
const watchPause = time.Second

// newWatch thaws everything that killed guards have left frozen, and starts watching. If
// something cannot be thawed, the watch tries again until it is closed.
func newWatch(dir string, log func(string, ...any)) (*watch, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("watch %s: %w", dir, err)
	}
	w := &watch{dir: dir, log: log, inotify: os.NewFile(uintptr(fd), "inotify"), guards: map[string]*os.File{}, again: make(chan struct{}, 1)}
	w.closing, w.cancel = context.WithCancel(context.Background())
	if err := w.watchDir(); err != nil {
		w.close()
		return nil, err
	}
	w.work.Go(w.listen)
	w.work.Go(w.wake)
	w.work.Go(w.retry)
	return w, nil
}

// wake sends SIGCONT to guards whose deadline has passed, in case a signal has stopped them. If some
// guards are in pid namespaces that we cannot see, wake also checks every second whether one of
// them was killed.
func (w *watch) wake() {
	tick := time.NewTicker(watchPause)
	defer tick.Stop()
	for {
		select {
		case <-w.closing.Done():
			return
		case <-tick.C:
		}
		w.mu.Lock()
		none, unseen := len(w.guards) == 0, w.unseen
		w.mu.Unlock()
		if unseen { // we have no pidfd for an unseen guard, so no event reports its end
			if err := w.scan(); err != nil {
				w.log("cannot watch the guards of this host", "error", err)
			}
		}
		if none {
			continue
		}
		found, err := liveRecords(w.dir)
		if err != nil {
			continue // try again at the next tick
		}
		now := boottime()
		w.mu.Lock()
		for i := range found {
			pidfd := w.guards[found[i].ID]
			if pidfd == nil || found[i].Until == 0 || found[i].Until > now {
				continue
			}
			if conn, err := pidfd.SyscallConn(); err == nil {
				_ = conn.Control(func(fd uintptr) { _ = unix.PidfdSendSignal(int(fd), unix.SIGCONT, nil, 0) })
			}
		}
		w.mu.Unlock()
	}
}

// watchDir watches the directory with inotify, and then scans it for guards that were there
// before.
func (w *watch) watchDir() error {
	dir, err := ensureDir(w.dir)
	if err != nil {
		return err
	}
	conn, err := w.inotify.SyscallConn()
	if err != nil {
		return err
	}
	cerr := conn.Control(func(fd uintptr) {
		_, err = unix.InotifyAddWatch(int(fd), dir, unix.IN_CREATE|unix.IN_ONLYDIR)
	})
	if err = errors.Join(cerr, err); err != nil {
		return fmt.Errorf("watch %s: %w", dir, err)
	}
	return w.scan()
}

// listen handles the events of inotify until close.
func (w *watch) listen() {
	var buf [16 << 10]byte
	for {
		if _, err := w.inotify.Read(buf[:]); err != nil {
			return // closed
		}
		// The events need no decoding, because watchDir reads the whole directory again. If the
		// directory itself was removed, watchDir makes and watches a new one.
		if err := w.watchDir(); err != nil && w.closing.Err() == nil {
			w.log("cannot watch the guards of this host", "error", err)
		}
	}
}

// scan starts to watch new guards, and then thaws everything that killed guards have left
// frozen.
func (w *watch) scan() error {
	err := w.watchGuards()
	w.recover()
	return err
}

// watchGuards opens a pidfd for each new living guard, and starts a goroutine that waits for
// the guard's end.
func (w *watch) watchGuards() error {
	found, err := liveRecords(w.dir)
	if err != nil {
		return err
	}
	if err := procfs.Check(); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closing.Err() != nil {
		return nil
	}
	w.unseen = false
	for i := range found {
		r := &found[i]
		if w.guards[r.ID] != nil {
			continue
		}
		if r.unseen {
			w.unseen = true
			continue
		}
		fd, err := r.Guard.open(unix.PIDFD_NONBLOCK)
		if err != nil {
			if !procfs.Gone(err) {
				w.log("cannot watch a guard", "id", r.ID, "guard", r.Guard.pid, "error", err)
			}
			continue
		}
		pidfd := os.NewFile(uintptr(fd), "guard")
		w.guards[r.ID] = pidfd
		w.work.Go(func() { w.await(r.ID, pidfd) })
		if s := r.state(); s.Detached && !s.Since.IsZero() {
			w.log("watching a detached freeze", "id", s.ID, "guard", s.Guard, "frozen", s.Report.String(), "left", s.Left)
		}
	}
	return nil
}

// await waits until a guard ends, and then thaws what it has left frozen.
func (w *watch) await(id string, pidfd *os.File) {
	conn, err := pidfd.SyscallConn()
	if err == nil {
		err = conn.Read(func(fd uintptr) bool {
			polls := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
			n, err := unix.Poll(polls, 0)
			return n > 0 && err == nil
		})
	}
	w.mu.Lock()
	delete(w.guards, id)
	w.mu.Unlock()
	_ = pidfd.Close()
	if err == nil {
		w.recover()
	}
}

// retry calls recover again, after a pause, each time that something could not be thawed.
func (w *watch) retry() {
	for {
		select {
		case <-w.closing.Done():
			return
		case <-w.again:
		}
		select {
		case <-w.closing.Done():
			return
		case <-time.After(watchPause):
			w.recover()
		}
	}
}

// recover thaws everything that killed guards have left frozen, and logs the result. After an
// error, the method retry calls recover again.
func (w *watch) recover() {
	done, err := Recover(w.dir)
	for _, r := range done {
		if r.thawedAnything() {
			w.log("thawed what a killed guard had left frozen", "id", r.ID, "guard", r.Guard, "thawed", r.String())
		}
	}
	if err != nil {
		w.log("cannot thaw what a killed guard has left frozen", "error", err)
		select {
		case w.again <- struct{}{}:
		default:
		}
	}
}

// close stops watching. The guards continue to run.
func (w *watch) close() {
	w.cancel()
	_ = w.inotify.Close()
	w.mu.Lock()
	for _, f := range w.guards {
		_ = f.SetReadDeadline(time.Now())
	}
	w.mu.Unlock()
	w.work.Wait()
}
