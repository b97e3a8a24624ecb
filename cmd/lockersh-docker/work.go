package main

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
)

const (
	// lookInterval is how often the relay asks the engine about each piece of work.
	lookInterval = time.Second
	// hurriedInterval replaces it while a container is being ended.
	hurriedInterval = 50 * time.Millisecond
	// docker run passes its own signals on, and many programs give up their clean shutdown at a second
	// one. So the relay waits for clientTime, and sends none if the job has just sent one.
	clientTime = 250 * time.Millisecond
)

// work is a container or an exec that is part of the job. relay.mu guards it.
type work struct {
	Name       string
	PausedByUs bool
	KillAt     time.Duration  // the end of its grace, or 0
	Signal     syscall.Signal // the first signal, until it is sent

	starts    int       // requests under way that may start it
	started   time.Time // when the last of them was answered
	signalled time.Time // when the job has last signalled it

	paused     bool
	probed     bool // unpausable is known
	unpausable bool
	trouble    string // the error of the last look
}

func isExec(path string) bool { return strings.HasPrefix(path, "/exec/") }

// tend keeps one piece of work in line with the orders, until it has ended.
func (r *relay) tend(path string, w *work) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.Work[path] == w {
		changed, wasLate, pause := r.changed, r.late(), lookInterval
		err := r.look(path, w)
		w.trouble = ""
		switch {
		case err != nil:
			w.trouble, pause = err.Error(), clientTime
		case w.KillAt != 0 && !isExec(path):
			pause = hurriedInterval
		}
		if r.Until != 0 && !wasLate {
			pause = min(pause, r.Until-client.Clock())
		}
		r.sleep(changed, pause)
	}
}

// ask unlocks mu for a request to the engine.
func (r *relay) ask(request func(context.Context) error) error {
	r.mu.Unlock()
	defer r.mu.Lock()
	ctx, cancel := context.WithTimeout(context.Background(), engineTime)
	defer cancel()
	return request(ctx)
}

// look asks the engine about the work, and makes the request that is due.
func (r *relay) look(path string, w *work) error {
	var d details
	asked := time.Now()
	err := r.ask(func(ctx context.Context) (err error) {
		d, err = r.engine.inspect(ctx, path)
		return err
	})
	// The engine answers the start of an exec before it begins.
	mayStart := w.starts > 0 || w.started.After(asked) ||
		err == nil && isExec(path) && d.ExitCode == nil && asked.Sub(w.started) < engineTime
	switch {
	case err != nil && !errors.Is(err, errUnknown):
		return err
	case r.Work[path] != w:
	case d.State.Running:
		return r.steer(path, w, d)
	case !d.Running && !mayStart: // the engine can neither pause nor stop a running exec
		delete(r.Work, path)
		_ = r.publish()
	}
	return nil
}

// steer pauses, continues or ends a running container.
func (r *relay) steer(path string, w *work, d details) error {
	post := func(verb string) error {
		return r.ask(func(ctx context.Context) error { return r.engine.post(ctx, path+verb) })
	}
	w.paused = d.State.Paused
	var err error
	switch late, ending, now := r.late(), w.KillAt != 0, client.Clock(); {
	case late && !r.setup.Pause, ending && (now >= w.KillAt || late || w.PausedByUs): // any other signal would unpause it
		err = post("/kill")
	case late && !w.paused:
		w.PausedByUs = true
		_ = r.save()
		err = post("/pause")
		w.paused, w.PausedByUs = err == nil, !errors.Is(err, errConflict) // somebody else may have been faster
		_ = r.save()
	case !late && w.PausedByUs:
		if w.paused {
			err = post("/unpause")
		}
		w.paused, w.PausedByUs = err != nil, err != nil
		_ = r.save()
	case w.Signal != 0 && now >= w.KillAt-r.setup.Grace+clientTime:
		signal := strconv.Itoa(int(w.Signal))
		if w.Signal == syscall.SIGTERM { // as docker stop does
			signal = cmp.Or(d.Config.StopSignal, signal)
		}
		w.Signal = 0
		if time.Since(w.signalled) > r.setup.Grace {
			err = post("/kill?signal=" + url.QueryEscape(signal))
		}
	case r.setup.Pause && !w.probed:
		var can bool
		err = r.ask(func(ctx context.Context) (err error) {
			can, err = r.engine.canPause(ctx)
			return err
		})
		w.probed, w.unpausable = err == nil, !can
	}
	return err
}
