package hosts

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/polls"
	"github.com/lockerd/lockerd/fsm"
)

const (
	roundEvery = time.Second
	// SilentAfter is longer than the restart of a node, and than two intervals between a holder's pings.
	SilentAfter = 7 * time.Second
	// sampleSize is how many holders of an origin a round looks at.
	sampleSize = 8
)

// Node is a node that watches processes, as the leader sees it.
type Node struct {
	Host         string
	Place        liveness.Place
	Computer     fsm.Computer
	Since, Heard time.Time // the start of its connection, and its last message
	Left         bool      // the connection has ended
	Leads        bool
}

func (n *Node) origin() fsm.Origin { return fsm.Origin{Host: n.Host, Boot: n.Place.Boot} }

func (n *Node) record() *fsm.Host {
	r := &fsm.Host{Origin: n.origin(), Node: true, Below: n.Place.Below, Computer: n.Computer}
	for _, name := range n.Place.Hosts {
		if name != n.Host {
			r.Alias = name
		}
	}
	return r
}

// Config is what a Watch needs from the leader.
type Config struct {
	Log  hclog.Logger
	View func(func(*fsm.Machine))
	Do   func(context.Context, fsm.Command) (fsm.Result, error)
	// Confirm returns nil if a quorum still follows this leader.
	Confirm func(context.Context) error
	// Nodes returns the connected nodes, and those that have just left.
	Nodes  func() []Node
	Polled func(fsm.Origin) polls.Contact
	// Holders returns how long ago each connected holder last spoke to its node. The error says that a
	// node has not answered.
	Holders func(context.Context, []*fsm.Hold) (map[fsm.Fence]time.Duration, error)
	// Ties returns what the nodes know of the programs of some holds.
	Ties func(context.Context, []*fsm.Hold) map[fsm.Fence]TieReport
	// Signs asks all servers about some hosts. The error says that a connected server has not answered.
	Signs    func(context.Context, []Sought) ([]Sign, error)
	PowerOff PowerOff
}

// Watch follows the hosts for one term of the leader.
type Watch struct {
	Config
	turn chan struct{} // a mutex whose wait can be cancelled; guards the fields below

	records fsm.Hosts // what the table should have; before fsm.FormatHosts it cannot store them
	hosts   map[fsm.Origin]*host
	nodes   []Node

	departed map[fsm.Origin]*departure
	ties     tieWatch
}

// host is a group, with what this leader has heard of it.
type host struct {
	*Group
	connected bool
	since     time.Time // when a round first saw the host, or last saw it connected
	node      time.Time // the last message of its node
	elsewhere time.Time // the same, as the servers have told it: see askServers
	waiter    time.Time // the last sign of life from a waiter
	client    time.Time // the last sign of life from a holder
	pidstatd  time.Time // the last answer of its pidstatd
	newest    fsm.Fence // the highest fence in the samples so far
	tried     time.Time // the end of the last attempt to switch it off
	crowded   time.Time // when it was last one of too many hosts that are missing together
	note      string    // for fsm.Host.Note
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

func (h *host) heard() time.Time { return latest(h.node, h.client, h.waiter, h.pidstatd) }

// quiet returns for how long this leader has listened in vain.
func (h *host) quiet() time.Duration { return time.Since(latest(h.since, h.heard())) }

// New returns a Watch that does nothing yet: see [Watch.Run].
func New(c Config) *Watch {
	w := &Watch{Config: c, turn: make(chan struct{}, 1)}
	c.View(func(m *fsm.Machine) { w.restore(m.Hosts()) })
	return w
}

// Run watches until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	var switching sync.WaitGroup
	defer switching.Wait()
	if w.PowerOff.Run != nil {
		switching.Go(func() { w.switchOffHosts(ctx) })
	}
	for ok := true; ok; ok = sleep(ctx, roundEvery) {
		if err := w.locked(ctx, func() error { return w.round(ctx) }); err != nil {
			w.Log.Debug("cannot record the states of hosts; will retry", "error", err)
		}
	}
}

func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (w *Watch) locked(ctx context.Context, f func() error) error {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
		return f()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// do is Config.Do with an error for a refusal.
func (w *Watch) do(ctx context.Context, c fsm.Command) error {
	if err := fsm.Validate(c); err != nil {
		return err // no server could decode the entry
	}
	res, err := w.Do(ctx, c)
	if err == nil && res.Code == fsm.Refused {
		err = errors.New(res.Reason)
	}
	return err
}

func (w *Watch) round(ctx context.Context) error {
	w.regroup()
	var absent []*host
	for _, h := range w.hosts {
		if !h.connected {
			absent = append(absent, h)
		}
	}
	_ = w.listen(ctx, absent, sampleSize) // the next round asks again
	boots := w.boots()
	boots.markClones()
	next := make(map[fsm.Origin]*fsm.Host, len(w.hosts))
	for _, h := range w.hosts {
		w.judge(h)
	}
	tieErr := w.checkTies(ctx, absent)
	for _, h := range w.hosts {
		w.addRecords(next, h, boots)
	}
	w.records = sorted(next)
	w.noteDepartures(boots)
	return errors.Join(tieErr, w.endReboots(ctx, absent, boots), w.store(ctx))
}

func sorted(records map[fsm.Origin]*fsm.Host) fsm.Hosts {
	return slices.SortedFunc(maps.Values(records), func(a, b *fsm.Host) int { return a.Compare(b.Origin) })
}

// regroup brings w.nodes and w.hosts up to date.
func (w *Watch) regroup() {
	var tallies []fsm.Tally
	w.View(func(m *fsm.Machine) { tallies = m.Origins() })
	w.nodes = slices.DeleteFunc(w.Nodes(), func(n Node) bool { return n.Place.Boot == "" || n.record().Validate() != nil })
	records, connected := make(map[fsm.Origin]*fsm.Host, len(w.records)), make(map[fsm.Origin]bool, len(w.nodes))
	for _, r := range w.records {
		records[r.Origin] = r
	}
	// Several nodes may share an origin. The oldest connection describes it, so that its record is steady.
	slices.SortFunc(w.nodes, func(a, b Node) int { return b.Since.Compare(a.Since) })
	for _, n := range w.nodes {
		r, old := n.record(), records[n.origin()]
		if !n.Left || old == nil || !old.Node {
			r.Cloned = old != nil && old.Cloned
			records[r.Origin], connected[r.Origin] = r, !n.Left
		}
	}
	hosts := make(map[fsm.Origin]*host, len(w.hosts))
	for _, g := range groups(sorted(records), tallies, func(r *fsm.Host) bool { return connected[r.Origin] }) {
		o := g.Record.Origin
		h := w.hosts[o]
		if h == nil {
			h = new(host)
		}
		if h.Group, h.connected = g, connected[o]; h.connected || h.since.IsZero() {
			h.since, h.newest = time.Now(), 0
		}
		hosts[o] = h
	}
	for _, n := range w.nodes {
		h := hosts[n.origin()]
		h.node = latest(h.node, n.Heard)
	}
	w.hosts = hosts
}

// listen looks for signs of life from some hosts: a message to a node, or a new hold.
// For each origin, it looks at up to limit attended holds, and as many others.
func (w *Watch) listen(ctx context.Context, hosts []*host, limit int) error {
	samples := make(map[*host][]*fsm.Hold)
	var all []*fsm.Hold
	w.View(func(m *fsm.Machine) {
		for _, h := range hosts {
			for _, u := range h.Tallies {
				samples[h] = append(samples[h], sample(m, u, limit)...)
			}
			all = append(all, samples[h]...)
		}
	})
	now := time.Now()
	ages, err := w.Holders(ctx, all)
	for h, holds := range samples {
		known := h.newest
		for _, hold := range holds {
			if age, ok := ages[hold.Fence]; ok {
				h.client = latest(h.client, now.Add(-age))
			}
			h.newest = max(h.newest, hold.Fence)
		}
		if known != 0 && h.newest > known {
			h.client = now
		}
	}
	return errors.Join(err, w.askServers(ctx, hosts, samples))
}

func sample(m *fsm.Machine, u fsm.Tally, limit int) (holds []*fsm.Hold) {
	attended, others := min(u.Attended, limit), min(u.Holds-u.Attended, limit)
	for h := range m.HoldsFrom(u.Origin) {
		left := &others
		if h.Attended() {
			left = &attended
		}
		if *left > 0 {
			holds, *left = append(holds, h), *left-1
		}
		if attended+others == 0 {
			break
		}
	}
	return holds
}

// judge updates the state in the record of h.
func (w *Watch) judge(h *host) {
	r, state := &h.Record, w.stateOf(h)
	switch {
	case state != fsm.HostSilent:
		r.Heard, h.note = 0, ""
	case r.State != fsm.HostSilent:
		last := h.heard()
		if last.IsZero() {
			last = h.since
		}
		r.Heard = fsm.Millis(last.UnixMilli())
		if holds := h.total().Holds; holds > 0 {
			w.Log.Warn("a host with holds is silent: see lockctl hosts", "host", h.printable(), "holds", holds)
		}
	}
	r.State, r.Note = state, h.note
}

func (w *Watch) stateOf(h *host) fsm.HostState {
	if h.connected {
		return fsm.HostConnected
	}
	var poll polls.Contact
	for _, u := range h.Tallies {
		if c := w.Polled(u.Origin); !c.Since.IsZero() && !c.Heard.Before(poll.Heard) {
			poll = c
		}
	}
	h.pidstatd = latest(h.pidstatd, poll.Heard)
	was, patience := h.Record.State, SilentAfter+2*poll.Round
	speaks := time.Since(latest(h.client, h.waiter, h.elsewhere)) < SilentAfter
	switch {
	case time.Since(poll.Heard) < patience:
		return fsm.HostPolled
	case was == fsm.HostSilent && speaks:
		return fsm.HostUnwatched
	case time.Since(h.since) < SilentAfter, !h.Record.Node && time.Since(poll.Since) < patience:
		return was // too early to say
	case speaks:
		return fsm.HostUnwatched
	case h.Record.Node, h.total().Attended > 0, was == fsm.HostSilent,
		!poll.Since.IsZero() && (was == fsm.HostPolled || !poll.Heard.IsZero()):
		return fsm.HostSilent
	}
	return fsm.HostUnwatched
}

// addRecords adds the records that the table needs for h. Unless its node is connected, each origin
// gets one, so that fsm.Hosts.Doubt needs no knowledge of nodes.
func (w *Watch) addRecords(records map[fsm.Origin]*fsm.Host, h *host, boots *boots) {
	r := h.Record
	if r.Node && (r.State == fsm.HostConnected || len(h.Tallies) > 0 || boots.hasClone(h)) {
		records[r.Origin] = &r
	}
	for _, u := range h.Tallies {
		state := r.State
		if state == fsm.HostPolled && w.Polled(u.Origin).Since.IsZero() && r.Node {
			state = fsm.HostUnwatched // a container, or another name
		}
		if state != fsm.HostConnected && (state != fsm.HostUnwatched || u.Bound > 0) && records[u.Origin] == nil {
			records[u.Origin] = &fsm.Host{Origin: u.Origin, State: state, Heard: r.Heard, Note: r.Note}
		}
	}
}

// store writes the differences between w.records and the table.
func (w *Watch) store(ctx context.Context) error {
	var stored fsm.Hosts
	var format uint64
	w.View(func(m *fsm.Machine) { stored, format = m.Hosts(), m.Format() })
	if format < fsm.FormatHosts {
		return nil
	}
	wanted := w.allRecords()
	var drop []fsm.Origin
	var set []fsm.Host
	for _, r := range stored {
		if wanted.Find(r.Origin) == nil {
			drop = append(drop, r.Origin)
		}
	}
	for _, r := range wanted {
		if old := stored.Find(r.Origin); old == nil || *old != *r {
			set = append(set, *r)
		}
	}
	for len(drop)+len(set) > 0 {
		c := fsm.NoteHosts{Drop: drop[:min(len(drop), fsm.MaxNoted)], Set: set[:min(len(set), fsm.MaxNoted)]}
		if err := w.do(ctx, c); err != nil {
			return err
		}
		drop, set = drop[len(c.Drop):], set[len(c.Set):]
	}
	return nil
}
