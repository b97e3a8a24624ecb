package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// lastTry is how long the relay goes on after lockersh, if work does not end, or the engine or the
// cluster stays away.
const lastTry = time.Hour

type relay struct {
	setup         docker.Setup
	engine        *engine
	returnBuilder func()

	mu sync.Mutex
	orders
	work      map[string]*work // by their Path
	roles     map[string]role  // by path: containers that are not part of the job, but may become so
	followers map[string]int   // by path: the open requests that attach to a container, or wait for it
	closedAt  time.Time        // when this relay has got the order to close
	changed   chan struct{}    // closed and replaced when the orders, the set of work or the note change
	note      note
	home      home
	ties      *tie.Manager // nil before the first note
}

// orders are the sum of all docker.Order.
type orders struct {
	Until          time.Duration // the deadline, or 0
	Ending, Closed bool
}

// newRelay continues the work of a killed relay, if there was one.
func newRelay(setup docker.Setup) (*relay, error) {
	r := &relay{
		setup: setup, engine: newEngine(setup.Socket), returnBuilder: sync.OnceFunc(setup.ReturnBuilder),
		work: map[string]*work{}, roles: map[string]role{}, followers: map[string]int{}, changed: make(chan struct{}),
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	err := docker.ReadFile(filepath.Join(setup.Dir, "orders"), &r.orders)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	files, err := os.ReadDir(setup.Dir)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		if filepath.Ext(file.Name()) != workSuffix {
			continue
		}
		w := &work{started: time.Now()}
		err := docker.ReadFile(filepath.Join(setup.Dir, file.Name()), w)
		if err != nil {
			return nil, err
		}
		r.add(w)
		r.beginLull(w) // the job's wait has ended with the killed relay
	}
	if setup.Hold != nil {
		r.note.stale = true // the killed relay may have left one
		go r.keepNote(setup.Hold)
	}
	return r, nil
}

// announce wakes the goroutines that wait for r.changed. The caller has locked mu, as for all methods
// below that do not lock it.
func (r *relay) announce() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// workSuffix ends the name of the file that each piece of work has.
const workSuffix = ".work"

func workFile(w *work) string { return path.Base(w.Path) + workSuffix }

func (r *relay) saveWork(w *work) error {
	if r.work[w.Path] != w {
		return nil
	}
	return r.save(workFile(w), w)
}

// save needs no fsync: the files need not survive the host, and a pause must not wait for a disk.
func (r *relay) save(name string, value any) error {
	text, _ := json.Marshal(value) // cannot fail for these types
	draft := filepath.Join(r.setup.Dir, "draft")
	err := os.WriteFile(draft, text, 0o600)
	if err != nil {
		return err
	}
	return os.Rename(draft, filepath.Join(r.setup.Dir, name))
}

func (r *relay) add(w *work) {
	w.wake = make(chan struct{}, 1)
	r.work[w.Path] = w
	go r.tend(w)
	r.announce()
}

func (r *relay) drop(w *work) {
	delete(r.work, w.Path)
	_ = os.Remove(filepath.Join(r.setup.Dir, workFile(w))) // a new relay would only look once more
	r.announce()
}

// sleep unlocks mu until the channel is ready, or the time has passed.
func (r *relay) sleep(wake <-chan struct{}, most time.Duration) {
	r.mu.Unlock()
	defer r.mu.Lock()
	select {
	case <-wake:
	case <-time.After(most):
	}
}

func (r *relay) late() bool { return r.moment().late }

func (r *relay) moment() moment {
	now := locker.Clock()
	late := r.Until != 0 && now >= r.Until
	return moment{now: now, grace: r.setup.Grace, late: late, overdue: late && now >= r.Until+pauseLag, pause: r.setup.Pause}
}

// admit makes work part of the job, and counts a start of it. It returns when the job may run, and the
// cluster knows of the work.
func (r *relay) admit(fresh *work) (*work, error) {
	for r.late() && !r.Closed {
		r.sleep(r.changed, lookInterval)
	}
	w := r.work[fresh.Path]
	switch {
	case r.Closed:
		return nil, errors.New("the job has ended")
	case w == nil && len(r.work) == maxWork:
		return nil, fmt.Errorf("a job can have at most %d containers at a time", maxWork)
	case w == nil:
		w = fresh
		if r.Ending {
			w.KillAt = locker.Clock() + r.setup.Grace
		}
		r.add(w)
	}
	w.Role, w.stopped = fresh.Role, false
	r.beginLull(w) // the wait may have ended during the sleep above
	r.repairHome()
	err := r.saveWork(w)
	if err != nil {
		return nil, err
	}
	delete(r.roles, w.Path)
	w.starts++
	r.awaitNote()
	return w, nil
}

// answered ends what admit has begun.
func (r *relay) answered(w *work) {
	r.mu.Lock()
	defer r.mu.Unlock()
	w.countAnswer()
}

// acceptAll serves each connection in a goroutine, until the listener is closed.
func acceptAll(l net.Listener, serve func(net.Conn)) {
	for {
		c, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // for example, descriptors have run out
			time.Sleep(hurriedInterval)
			continue
		}
		go func() {
			defer c.Close()
			serve(c)
		}()
	}
}

func (r *relay) serveOrders(l net.Listener) {
	acceptAll(l, func(c net.Conn) {
		if !docker.IsOurs(c) {
			return
		}
		_ = c.SetDeadline(time.Now().Add(docker.OrderTime))
		var o docker.Order
		err := docker.Decode(c, &o)
		if err == nil {
			_ = json.NewEncoder(c).Encode(r.obey(o))
		}
	})
}

func (r *relay) obey(o docker.Order) (report docker.Report) {
	if o.Close {
		defer r.returnBuilder() // before the next job starts
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if o.Pause {
		r.setup.Pause = true
	}
	if o.Hold != nil && r.setup.Hold == nil {
		r.setup.Hold = o.Hold
		go r.keepNote(o.Hold)
	}
	if o.Retie {
		r.ties.Renew(time.Now())
	}
	before, wasLate := r.orders, r.late()
	r.orders = orders{max(r.Until, o.Until), r.Ending || o.Ending, r.Closed || o.Close}
	if r.orders != before {
		_ = r.save("orders", r.orders) // they take effect anyway
		r.announce()
	}
	if r.Closed {
		r.closedAt = cmp.Or(r.closedAt, time.Now())
	}
	endedByItself := r.Closed && !r.Ending
	firstDeadline := before.Until == 0 && r.Until != 0
	urgent := r.late() != wasLate || r.Closed != before.Closed || firstDeadline
	for _, path := range slices.Sorted(maps.Keys(r.work)) {
		w := r.work[path]
		if endedByItself && w.Role == awaited && w.course == (course{}) {
			r.detach(w)
		}
		switch {
		case r.work[path] != w:
			continue
		case o.End != 0 && w.KillAt == 0:
			w.Signal, w.KillAt = o.End, locker.Clock()+r.setup.Grace
			_ = r.saveWork(w)
			w.nudge()
		case r.Closed && w.Role.runsOn() && w.course == course{}: // the job has ended by itself
			r.drop(w)
			continue
		case urgent:
			w.nudge()
		}
		report.Work, report.Trouble = append(report.Work, w.Name), cmp.Or(report.Trouble, w.trouble)
		report.Stays = report.Stays || w.outlasts
		if isExec(path) || w.unpausable || w.trouble != "" {
			report.Pin = w.Name
		}
		halted := w.halted && w.starts == 0 // a start may add processes
		if !w.still && !halted {
			report.Unpaused = w.Name
		}
	}
	return report
}

// outliveOwners returns when lockersh, its shepherd and all work have ended, and the cluster knows
// that. If work is left after these two, a failover is on its way, so there is no grace.
func (r *relay) outliveOwners() {
	var owners []*pidfd.Handle
	for _, pid := range r.setup.Owners {
		owners = append(owners, pidfd.Open(pid))
	}
	for _, owner := range owners {
		owner.Await()
	}
	defer r.returnBuilder()
	r.mu.Lock() // for good: nothing may write to the directory any more
	r.Closed = true
	for _, w := range r.work {
		w.KillAt = locker.Clock()
		w.nudge()
	}
	r.announce()
	for since := time.Now(); (len(r.work) > 0 || r.note.pending()) && time.Since(since) < lastTry; {
		r.sleep(r.changed, lastTry)
	}
}
