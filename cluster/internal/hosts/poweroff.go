package hosts

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// PowerOff lets the leader switch off a silent host whose locks are wanted.
type PowerOff struct {
	// Run returns nil only if the host is off. It must return when its context ends. The host's name has
	// only letters, digits, dots, hyphens and underscores. If Run is nil, no host is switched off.
	Run func(ctx context.Context, host string) error
	// After is how long the host must have been silent. It is also the pause after a failure.
	After time.Duration
}

// maxSilent is the largest number of hosts that are lost together and still switched off. More than
// that, or more than a third of all hosts, point to a fault of the network.
const maxSilent = 3

// offPatience is how long a host may take to count as silent after it was switched off.
const offPatience = time.Minute

var errAnswered = errors.New("the host has answered")

var plainName = regexp.MustCompile(`^\w[\w.-]*$`)

// switchOffHosts switches off one host after the other, until ctx ends.
func (w *Watch) switchOffHosts(ctx context.Context) {
	for sleep(ctx, roundEvery) {
		var h *host
		var name string
		err := w.locked(ctx, func() error {
			if h = w.nextToSwitchOff(); h == nil {
				return nil
			}
			name = h.Record.Host
			if err := w.Confirm(ctx); err != nil {
				return err
			}
			if err := w.stillSilent(ctx, h, latest(h.since, h.heard())); err != nil {
				return err
			}
			h.note = "it is being switched off"
			return nil
		})
		if h != nil && err == nil {
			w.switchOff(ctx, h, name)
		}
	}
}

func (w *Watch) switchOff(ctx context.Context, h *host, name string) {
	w.Log.Warn("switching off a silent host, because requests wait for its locks", "host", name)
	note := "the power-off command has failed: see the leader's log"
	err := w.PowerOff.Run(ctx, name)
	if err == nil {
		note, err = "", w.forgetWhenSilent(ctx, h)
	}
	_ = w.locked(ctx, func() error { // it fails only at the end of the leader's term
		h.tried, h.note = time.Now(), note
		return nil
	})
	if err != nil {
		w.Log.Error("cannot be sure that a host is off: its locks stay held", "host", name, "error", err)
	} else {
		w.Log.Warn("a host is switched off, and its locks are free", "host", name)
	}
}

// forgetWhenSilent forgets a host that has just been switched off, unless it answers from now on. The
// host may have returned while the command ran. Its connections then outlast its power for a while.
func (w *Watch) forgetWhenSilent(ctx context.Context, h *host) error {
	off, fence := time.Now(), w.lastFence()
	for {
		err := w.locked(ctx, func() error {
			current := w.hosts[h.Record.Origin]
			if d := w.departed[h.Record.Origin]; current == nil && d != nil {
				current = d.host // it has no claims left
			}
			if current == nil {
				return nil
			}
			if err := w.stillSilent(ctx, current, off); err != nil {
				return err
			}
			w.declareOver(current)
			return w.forget(ctx, fsm.Forget{Origins: current.Origins(), Fence: fence, By: "power-off"})
		})
		if err == nil || errors.Is(err, errAnswered) || time.Since(off) > offPatience || !sleep(ctx, roundEvery) {
			return err
		}
	}
}

// stillSilent looks at h again, with all its holders. It fails if h has answered since the given time.
func (w *Watch) stillSilent(ctx context.Context, h *host, since time.Time) error {
	if err := errors.Join(w.round(ctx), w.listen(ctx, []*host{h}, fsm.MaxNamed)); err != nil {
		return err
	}
	// The age of an old message varies a little from one question to the next.
	if h.heard().After(since.Add(roundEvery)) {
		return errAnswered
	}
	if h.connected || h.quiet() < SilentAfter {
		return ErrTooEarly
	}
	return nil
}

// nextToSwitchOff returns a host that is due, or nil. It notes why it spares other silent hosts.
func (w *Watch) nextToSwitchOff() (next *host) {
	var silent []*host
	var losses []time.Time // of the nodes whose hosts have holds
	others := 0            // the remaining nodes
	for _, h := range w.hosts {
		holds := h.total().Holds > 0
		if holds && h.Record.State == fsm.HostSilent {
			silent = append(silent, h)
		}
		switch {
		case !h.Record.Node:
		case holds && !h.connected:
			losses = append(losses, h.lost())
		default:
			others++
		}
	}
	slices.SortFunc(losses, time.Time.Compare)
	for _, h := range silent {
		var reason string
		missing := countNear(losses, h.lost(), w.PowerOff.After+SilentAfter)
		if missing > maxSilent || missing > 1 && 3*missing > missing+others {
			h.crowded = time.Now() // when the network returns, the slowest host gets the whole time again
			reason = fmt.Sprintf("%d hosts with holds are disconnected together", missing)
		} else {
			reason = w.spares(h)
		}
		switch {
		case reason != "":
			h.note = "not switched off, because " + reason
		case min(h.quiet(), time.Since(latest(h.crowded, h.tried))) < w.PowerOff.After:
			if h.tried.IsZero() {
				h.note = ""
			}
		case next == nil || h.tried.Before(next.tried):
			next = h
		}
	}
	return next
}

// lost returns when a disconnected host was lost. The time of a silent host outlasts an election.
func (h *host) lost() time.Time {
	if h.Record.State == fsm.HostSilent {
		return time.UnixMilli(int64(h.Record.Heard))
	}
	return h.since
}

// countNear counts the sorted times that are within span of t.
func countNear(times []time.Time, t time.Time, span time.Duration) int {
	first, _ := slices.BinarySearchFunc(times, t.Add(-span), time.Time.Compare)
	end, _ := slices.BinarySearchFunc(times, t.Add(span), time.Time.Compare)
	return end - first
}

// spares returns why a silent host must not be switched off, or "".
func (w *Watch) spares(h *host) string {
	r := &h.Record
	switch {
	case !r.Node:
		return "no node has confirmed its name"
	case !plainName.MatchString(r.Host):
		return "its name has unusual characters"
	case !w.blocks(h):
		return "no request waits for a hold that needs it"
	case r.Cloned:
		return "it has a clone"
	}
	for _, other := range w.hosts {
		o := &other.Record
		if other != h && o.Node && (fsm.MeansHost(r.Host, o.Host) || other.connected && o.BootID() == r.BootID()) {
			return "another node has the same host name or kernel"
		}
	}
	return ""
}

// blocks reports whether a request from elsewhere waits for a hold of h that does not end by silence.
// The hold must name the boot of h. Any client can send a host's name, but only a process on the host
// knows its boot id.
func (w *Watch) blocks(h *host) (blocks bool) {
	origins := h.Origins()
	w.View(func(m *fsm.Machine) {
		wanted := func(lock string) bool {
			for v := range m.Queue(lock) {
				if !m.PassedOver(v) && !slices.Contains(origins, v.Request.Process.Origin()) {
					return true
				}
			}
			return false
		}
		holds, _ := m.From(origins)
		blocks = m.Format() >= fsm.FormatHosts && slices.ContainsFunc(holds, func(hold *fsm.Hold) bool {
			return hold.Process.Boot != "" && !hold.EndsBySilence() && slices.ContainsFunc(hold.Locks, wanted)
		})
	})
	return blocks
}
