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
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/pidfd"
)

// lastTry is how long the relay goes on after lockersh, if work does not end or the engine stays away.
const lastTry = time.Hour

type relay struct {
	setup  docker.Setup
	engine engine

	mu sync.Mutex
	notes
	halfway map[string]string // by path: containers that the job has attached to or started, with that verb
	changed chan struct{}     // closed and replaced at each change
}

// notes are the state that a new relay reads if this one is killed.
type notes struct {
	Work           map[string]*work // by their path in the engine's API
	Until          time.Duration    // the deadline, or 0
	Ending, Closed bool             // see docker.Order
}

func newRelay(setup docker.Setup) (*relay, error) {
	r := &relay{setup: setup, engine: newEngine(setup.Engine), halfway: map[string]string{}, changed: make(chan struct{})}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Work = map[string]*work{}
	err := docker.ReadFile(r.notesFile(), &r.notes)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for path, w := range r.Work {
		w.started = time.Now()
		go r.tend(path, w)
	}
	return r, nil
}

func (r *relay) notesFile() string { return filepath.Join(r.setup.Dir, "notes") }

// publish wakes all goroutines, and saves the notes. The caller has locked mu.
func (r *relay) publish() error {
	close(r.changed)
	r.changed = make(chan struct{})
	return r.save()
}

// save needs no fsync: the notes need not survive the host, and a pause must not wait for a disk.
func (r *relay) save() error {
	text, _ := json.Marshal(r.notes) // cannot fail for these types
	err := os.WriteFile(r.notesFile()+".new", text, 0o600)
	if err != nil {
		return err
	}
	return os.Rename(r.notesFile()+".new", r.notesFile())
}

// change makes a change that must take effect even if it cannot be saved.
func (r *relay) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
	_ = r.publish()
}

// sleep unlocks mu until the channel changed is closed, or the time has passed.
func (r *relay) sleep(changed <-chan struct{}, most time.Duration) {
	r.mu.Unlock()
	defer r.mu.Lock()
	select {
	case <-changed:
	case <-time.After(most):
	}
}

func (r *relay) late() bool { return r.Until != 0 && client.Clock() >= r.Until }

// admit counts a start of work, and waits until the job may run. The caller has locked mu.
func (r *relay) admit(path, name string) (*work, error) {
	for r.late() && !r.Closed {
		r.sleep(r.changed, lookInterval)
	}
	w := r.Work[path]
	switch {
	case r.Closed:
		return nil, errors.New("the job has ended")
	case w == nil && len(r.Work) == maxWork:
		return nil, fmt.Errorf("a job can attach to at most %d containers at a time", maxWork)
	case w == nil:
		w = &work{Name: name}
		if r.Ending {
			w.KillAt = client.Clock() + r.setup.Grace
		}
		r.Work[path] = w
		go r.tend(path, w)
	}
	err := r.publish()
	if err != nil {
		return nil, err
	}
	delete(r.halfway, path)
	w.starts++
	return w, nil
}

func (r *relay) serveOrders(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil { // for example, descriptors have run out
			time.Sleep(hurriedInterval)
			continue
		}
		go func() {
			defer c.Close()
			if !docker.IsOurs(c) {
				return
			}
			_ = c.SetDeadline(time.Now().Add(docker.OrderTime))
			var o docker.Order
			err := docker.Decode(c, &o)
			if err == nil {
				_ = json.NewEncoder(c).Encode(r.obey(o))
			}
		}()
	}
}

func (r *relay) obey(o docker.Order) (report docker.Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	news := o.Until > r.Until || o.Ending && !r.Ending || o.Close && !r.Closed
	r.Until, r.Ending, r.Closed = max(r.Until, o.Until), r.Ending || o.Ending, r.Closed || o.Close
	for _, path := range slices.Sorted(maps.Keys(r.Work)) {
		w := r.Work[path]
		if o.End != 0 && w.KillAt == 0 {
			w.Signal, w.KillAt, news = o.End, client.Clock()+r.setup.Grace, true
		}
		report.Work, report.Trouble = append(report.Work, w.Name), cmp.Or(report.Trouble, w.trouble)
		if isExec(path) || w.unpausable || w.trouble != "" {
			report.Pin = w.Name
		}
		if !w.paused {
			report.Unpaused = w.Name
		}
	}
	if news {
		_ = r.publish()
	}
	return report
}

// outliveOwners returns when lockersh, its shepherd and all work have ended. If work is left after
// these two, the lock is about to move, so there is no grace.
func (r *relay) outliveOwners() {
	var owners []*pidfd.Handle
	for _, pid := range r.setup.Owners {
		owners = append(owners, pidfd.Open(pid))
	}
	for _, owner := range owners {
		owner.Await()
	}
	r.change(func() {
		r.Closed = true
		for _, w := range r.Work {
			w.KillAt = client.Clock()
		}
	})
	r.mu.Lock() // for good: nothing may write to the directory any more
	for since := time.Now(); len(r.Work) > 0 && time.Since(since) < lastTry; {
		r.sleep(r.changed, lastTry)
	}
}
