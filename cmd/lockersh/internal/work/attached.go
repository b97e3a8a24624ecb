package work

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// This file follows the clients that run a container without a relay. Only such a client's own exit shows that its
// container has ended.

const (
	// maxAttached is how many clients are followed at a time.
	maxAttached = 64
	// sameBlow is how close the end of a client must be to a signal for the job, to count as its result.
	sameBlow = time.Second
	// statusTime is how long a look waits for the kernel's word on a client that has ended.
	statusTime = 20 * time.Millisecond
	// noteTime is the limit for one try of a note.
	noteTime = 2 * time.Second

	containerNote = explain.WithCommand + "a container that lockersh cannot stop"
)

// attached is the state of [Job.FollowClients]. The zero value follows nothing.
type attached struct {
	note    func(ctx context.Context, text string) error
	arrived chan struct{} // wakes the errand

	mu   sync.Mutex
	list []*attachedClient // those that run, those that have just ended, and those that may have been killed

	killed *handoff.Client // only the driver uses it: see Job.HasKilledClient
}

type attachedClient struct {
	handoff.Client
	exit  *pidfd.Exit
	ended bool
	seen  time.Time // when it was last known to run
	cut   time.Time // when the job was last cut short while it ran; zero before that
}

// FollowClients returns the errand that follows the job's clients, beginning with those of a will. While there are some,
// a note in the hold keeps the lock even if lockersh and its shepherd are both killed. bequeath gets each new list.
func (j *Job) FollowClients(inherited []handoff.Client, note func(context.Context, string) error, bequeath func([]handoff.Client)) func(context.Context) {
	a := &j.attached
	a.note, a.arrived = note, make(chan struct{}, 1)
	a.add(inherited)
	return func(ctx context.Context) {
		defer a.close()
		told, text, confirmed := inherited, "", len(inherited) == 0
		for ctx.Err() == nil {
			list := j.reviewClients()
			if !slices.Equal(list, told) {
				bequeath(list)
			}
			told = list
			wanted := ""
			if len(list) > 0 {
				wanted = containerNote
			}
			hasRelay := j.Containers != nil // a hold has only one note, and the relay keeps it
			if !hasRelay && (wanted != text || !confirmed) {
				text, confirmed = wanted, !worthRetrying(a.tryNote(ctx, wanted))
			}
			a.rest(ctx, len(list) == 0 && (confirmed || hasRelay))
		}
	}
}

// rest waits for the next look. An idle job needs none until a client arrives.
func (a *attached) rest(ctx context.Context, idle bool) {
	if !idle {
		_ = ctxtime.Sleep(ctx, firstLook) // the caller looks at ctx
		return
	}
	select {
	case <-a.arrived:
	case <-ctx.Done():
	}
}

func (a *attached) tryNote(ctx context.Context, text string) error {
	ctx, cancel := context.WithTimeout(ctx, noteTime)
	defer cancel()
	return a.note(ctx, text)
}

// add begins to follow those clients that run a container. It returns the others.
func (a *attached) add(found []handoff.Client) (others []handoff.Client) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range found {
		isKnown := slices.ContainsFunc(a.list, func(old *attachedClient) bool { return old.PID == c.PID && old.Start == c.Start })
		switch {
		case isKnown:
		case c.Attachment == handoff.Detached, a.note == nil, len(a.list) == maxAttached:
			others = append(others, c)
		default:
			a.list = append(a.list, watchClient(c))
			select {
			case a.arrived <- struct{}{}:
			default:
			}
		}
	}
	return others
}

func watchClient(c handoff.Client) *attachedClient {
	w := &attachedClient{Client: c, exit: pidfd.WatchExit(c.PID), seen: time.Now()}
	stat, err := procfs.Read(c.PID)
	if err != nil || stat.Start != c.Start { // the pidfd may be that of a later process
		w.exit.Close()
		w.exit = nil
	}
	return w
}

func (a *attached) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.list {
		c.exit.Close()
		c.exit = nil
	}
}

func (c *attachedClient) look() {
	if c.ended {
		return
	}
	stat, err := procfs.Read(c.PID)
	c.ended = procfs.Gone(err) || err == nil && (stat.Start != c.Start || stat.Ended())
	if !c.ended {
		c.seen = time.Now()
	}
}

// cutShort is called whenever the job is cut short.
func (a *attached) cutShort() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.list {
		c.look()
		if !c.ended || c.cut.IsZero() {
			c.cut = time.Now()
		}
	}
}

// reviewClients forgets the clients that keep no lock any more, and returns the others.
func (j *Job) reviewClients() (list []handoff.Client) {
	a := &j.attached
	a.mu.Lock()
	defer a.mu.Unlock()
	var kept []*attachedClient
	for _, c := range a.list {
		c.look()
		if j.isDone(c) {
			c.exit.Close()
			continue
		}
		kept, list = append(kept, c), append(list, c.Client)
	}
	a.list = kept
	return list
}

// isDone reports whether a client has ended, and not because the job was cut short.
func (j *Job) isDone(c *attachedClient) bool {
	switch {
	case !c.ended:
		return false
	case c.cut.IsZero(): // a signal for the job may reach the client first
		return time.Since(c.seen) > sameBlow
	case c.Attachment == handoff.Watching && c.seen.Sub(c.cut) < sameBlow:
		return false
	case j.HasExited(c.PID):
		return true
	}
	status, known := c.exit.WaitStatus(statusTime)
	return known && status.Exited()
}

// HasKilledClient reports whether a client ran a container when the job was cut short, and has gone without
// showing the end of that container. [Job.Abandoned] then returns it.
func (j *Job) HasKilledClient() bool {
	j.reviewClients()
	a := &j.attached
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.list {
		if c.ended && !c.cut.IsZero() {
			a.killed = &c.Client
			return true
		}
	}
	return false
}

// FollowedClient names one of the clients that are followed, or returns "".
func (j *Job) FollowedClient() string {
	a := &j.attached
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.list) == 0 {
		return ""
	}
	return a.list[0].Name
}

// Strand makes the hold l outlast its process. It tries until ctx ends.
func (j *Job) Strand(ctx context.Context, l *client.Locker) error {
	for {
		err := j.attached.tryNote(ctx, containerNote)
		if err == nil { // on a host without a node, nothing reports the end of that process
			err = l.ConfirmPin(ctx)
		}
		if !worthRetrying(err) {
			return err
		}
		over := ctxtime.Sleep(ctx, firstLook)
		if over != nil {
			return errors.Join(err, over)
		}
	}
}
