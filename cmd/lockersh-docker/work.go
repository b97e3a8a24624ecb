package main

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

const (
	// lookInterval is how often the relay asks the engine about each piece of work.
	lookInterval = time.Second
	// hurriedInterval replaces it while the job waits for an end. It grows by timePerWork for each
	// piece of work, so that a large job does not flood the engine.
	hurriedInterval = 50 * time.Millisecond
	timePerWork     = 5 * time.Millisecond
)

// work is a container or an exec that is part of the job. relay.mu guards it. Its exported fields are
// in a file, for a new relay.
type work struct {
	Path, Name string // Path is that of the engine's API
	Role       role
	Container  string // the id
	Run        string // for an exec: when its container was started
	Process    docker.Process
	Policy     bool // it had a restart policy at the engine's last answer
	course

	wake       chan struct{}
	starts     int       // requests under way that may start it
	started    time.Time // when the last of them was answered
	downSince  time.Time // see observation.downFor
	unfollowed time.Time // see lull
	stopSignal string
	sent       string // the job's last signal to it
	sentAt     time.Time
	stopped    bool // the job has asked for its stop, and for no start since

	lookedAt time.Duration // when the look began that has set still
	caught   catch         // by the last sweep
	halted   bool          // the kernel has confirmed that its processes have stopped

	still      bool // the engine has confirmed that it takes no step
	outlasts   bool // the engine has confirmed that it runs after the end of the job's processes
	probed     bool // unpausable is known
	unpausable bool
	trouble    string // why its fate is unknown, or the last step has failed
}

func isExec(path string) bool { return strings.HasPrefix(path, "/exec/") }

// nudge makes the relay look at the work soon.
func (w *work) nudge() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// countAnswer notes that the engine has answered a request that may have started the work.
func (w *work) countAnswer() {
	w.starts, w.started = w.starts-1, time.Now()
	w.nudge()
}

// tend keeps one piece of work in line with the orders, until it has ended.
func (r *relay) tend(w *work) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.work[w.Path] == w {
		wasLate, saved := r.late(), *w
		err := r.look(w)
		w.trouble = ""
		if err != nil {
			w.trouble = err.Error()
		}
		if w.course != saved.course || w.Process != saved.Process || w.Policy != saved.Policy {
			_ = r.saveWork(w) // the step has been taken anyway
		}
		interval := lookInterval
		hurried := max(hurriedInterval, min(lookInterval, time.Duration(len(r.work))*timePerWork))
		switch {
		case err != nil:
			interval = max(hurried, clientTime)
		case isExec(w.Path) && time.Since(w.started) < lookInterval, // its pid comes late
			!w.outlasts && time.Since(r.closedAt) < lookInterval,
			w.KillAt != 0 && !isExec(w.Path), !w.downSince.IsZero() && !w.HeldBack, wasLate && !w.still && !isExec(w.Path):
			interval = hurried
		}
		if r.Until != 0 && !wasLate {
			interval = min(interval, r.Until-locker.Clock())
		}
		r.sleep(w.wake, interval)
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

func (r *relay) inspect(path string) (d docker.Details, err error) {
	err = r.ask(func(ctx context.Context) (err error) {
		d, err = r.engine.inspect(ctx, path)
		return err
	})
	return d, err
}

// observe asks the engine and the kernel about the work. The error says why the engine is silent.
func (r *relay) observe(w *work) (observation, error) {
	asked := time.Now()
	d, err := r.inspect(w.Path)
	s := observation{
		exec: isExec(w.Path), missing: errors.Is(err, errMissing),
		running: d.Runs(), paused: d.State.Paused, restarting: d.State.Restarting,
		policy:   d.HasPolicy(),
		stopped:  w.stopped && !r.engine.isPodman.Load(), // Podman ignores a stop between two runs
		removing: d.HostConfig.AutoRemove && d.State.Status != "created" && d.State.Status != "dead",
	}
	if s.missing && s.exec {
		container, err := r.inspect("/containers/" + w.Container)
		runIsOver := err == nil && (!container.Runs() || container.State.StartedAt != w.Run)
		s.outlived = errors.Is(err, errMissing) || runIsOver
	}
	if err != nil && !s.missing {
		return observation{silent: true}, err
	}
	// The engine answers the start of an exec before it begins.
	execMayBegin := s.exec && !s.missing && d.ExitCode == nil && asked.Sub(w.started) < engineTime
	s.mayStart = w.starts > 0 || w.started.After(asked) || execMayBegin
	if s.running || s.mayStart || s.missing {
		w.downSince = time.Time{}
	} else {
		w.downSince = cmp.Or(w.downSince, asked)
		s.downFor = asked.Sub(w.downSince)
	}
	if pid := cmp.Or(d.Pid, d.State.Pid); s.running && pid != 0 && pid != w.Process.PID {
		w.Process = docker.FindProcess(pid, w.Container)
	}
	if !s.running {
		s.process = fateOf(w.Process)
	}
	w.outlasts = s.running && !r.closedAt.IsZero() && asked.Sub(r.closedAt) >= partingTime
	w.stopSignal, w.Policy = d.Config.StopSignal, s.policy
	return s, nil
}

// look observes the work, and takes the step that is due.
func (r *relay) look(w *work) error {
	began := locker.Clock()
	s, err := r.observe(w)
	if r.work[w.Path] != w {
		return nil
	}
	f := s.fate()
	w.lookedAt = began
	engineMayRestart := s.policy && !w.HeldBack
	staysDown := !s.running && s.process != alive && !engineMayRestart
	stateIsReliable := f != unknown && !s.exec && !s.mayStart // the engine cannot pause an exec
	w.still = stateIsReliable && (s.paused || staysDown)
	awaitsResume := w.HeldBack && w.KillAt == 0 && !s.missing
	switch next := w.next(s, r.moment()); {
	case next != rest:
		return r.take(next, w, s)
	case f == unknown:
		return cmp.Or(err, errors.New("the engine has forgotten it, as after a restart"))
	case f == ended && !awaitsResume, r.Closed && w.Role.runsOn() && w.course == course{}:
		r.drop(w)
	case s.missing && !s.exec && !s.mayStart:
		return errors.New("the engine has forgotten it, but its process runs")
	case s.running && !s.restarting && !s.exec && r.setup.Pause && !w.probed:
		var can bool
		err = r.ask(func(ctx context.Context) (err error) {
			can, err = r.engine.canPause(ctx, w.Path, w.Container)
			return err
		})
		w.probed, w.unpausable = err == nil, !can
	}
	return err
}

// take asks the engine for one step. The next look shows its effect.
func (r *relay) take(next step, w *work, s observation) (err error) {
	post := func(verb, body string) error {
		return r.ask(func(ctx context.Context) error { return r.engine.call(ctx, http.MethodPost, w.Path+verb, body, nil) })
	}
	switch next {
	case disarm: // an engine that cannot do that gets the other steps anyway
		err = post("/update", `{"RestartPolicy": {"Name": "no"}}`)
		w.Disarmed = !errors.Is(err, errSilent)
	case kill:
		w.KillAt = cmp.Or(w.KillAt, locker.Clock())
		err = post("/kill", "")
	case stop:
		err = post("/stop?t=0", "")
	case send:
		if time.Since(w.sentAt) > r.setup.Grace {
			w.sent = ""
		}
		name := firstSignal(w.Signal, w.stopSignal, w.sent)
		w.Signal = 0
		if name != "" {
			err = post("/kill?signal="+url.QueryEscape(name), "")
		}
	case pause:
		w.Paused = true
		_ = r.saveWork(w) // a new relay must undo the pause
		err = post("/pause", "")
		w.Paused, w.still = !errors.Is(err, errConflict), err == nil // somebody else may have been faster
		_ = r.saveWork(w)
	case unpause:
		w.still = false
		if s.paused {
			err = post("/unpause", "")
		}
		w.Paused = err != nil
	case holdBack:
		w.HeldBack = true
		_ = r.saveWork(w)
		err = post("/stop?t=0", "")
	case resume:
		w.still = false
		err = post("/start", "")
		w.HeldBack, w.downSince = err != nil, time.Time{}
	}
	if errors.Is(err, errConflict) || errors.Is(err, errMissing) { // its state has changed since the look
		return nil
	}
	return err
}
