package hosts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/ident"
	"github.com/lockerd/lockerd/transport"
)

// ErrTooEarly says that a host has neither answered since the request nor been quiet for long enough.
// The caller should ask again in a moment.
var ErrTooEarly = errors.New("the host has answered a moment ago")

// Forgotten is the result of [Watch.Forget].
type Forgotten struct {
	fsm.Table     // the claims that have ended
	Boots     int // how many boots are over
}

// Forget ends the claims of a host that is down, and returns them. If the host has answered after the
// time asked, or the request is not clear, the error is an [api.Refusal].
// A returned hold with an Ending is still in the table: see fsm.Forget.Wait.
func (w *Watch) Forget(ctx context.Context, req api.ForgetRequest, by string, asked time.Time) (ended Forgotten, err error) {
	name := transport.FromUTF8(req.Host)
	err = w.locked(ctx, func() error {
		if err := w.Confirm(ctx); err != nil {
			return err
		}
		fence := w.lastFence()
		if err := w.round(ctx); err != nil {
			return err
		}
		named := w.named(name, req.Boot)
		if len(named) == 0 {
			named = w.departedNamed(name, req.Boot)
		}
		if err := w.listen(ctx, slices.DeleteFunc(slices.Clone(named), func(h *host) bool { return h.connected }), fsm.MaxNamed); err != nil {
			return err
		}
		down, err := chooseDown(named, name, asked)
		if err != nil {
			return err
		}
		var origins []fsm.Origin
		for _, h := range down {
			origins = append(origins, slices.DeleteFunc(h.Origins(), func(o fsm.Origin) bool { return !h.isHost(name) && !fsm.MeansHost(name, o.Host) })...)
		}
		w.View(func(m *fsm.Machine) {
			ended.Table = fsm.Table{Now: m.Now(), Clock: m.Clock(), Format: m.Format(), Hosts: m.Hosts()}
			ended.Holds, ended.Waits = m.From(origins)
		})
		ended.Holds = slices.DeleteFunc(ended.Holds, func(h *fsm.Hold) bool { return h.Fence > fence })
		// The name may mean only a container of a host. And without a node, only the name tells boots apart.
		over := slices.DeleteFunc(slices.Clone(down), func(h *host) bool {
			return !h.isHost(name) || !h.Record.Node && w.departed[h.Record.Origin] == nil && (req.Boot != "" || len(down) < len(named))
		})
		ended.Boots = len(over)
		wait := !req.Now && slices.ContainsFunc(ended.Holds, func(h *fsm.Hold) bool { return h.MayWork(ended.Now) })
		switch {
		case ended.Format < fsm.FormatHosts:
			return api.Refusal(fsm.ErrFormat.Error() + "; until then, end each hold with lockctl break --fence")
		case req.DryRun:
			return nil
		case wait && ended.Format < fsm.FormatOutages:
			return api.Refusal("a job with --failover may still work there, and forget can wait for it only when all nodes are upgraded: end each hold with lockctl break --fence, or add --now if the host is certainly down")
		}
		for _, h := range over {
			w.declareOver(h)
		}
		err = w.forget(ctx, fsm.Forget{Origins: origins, Fence: fence, By: by, Wait: wait})
		w.View(func(m *fsm.Machine) {
			ended.Now = m.Now()
			for i, old := range ended.Holds {
				h := *old
				h.Ending = nil
				if left := m.Hold(h.Fence); left != nil && left.Failover != 0 {
					h = *left
				}
				ended.Holds[i] = &h
			}
		})
		return err
	})
	return ended, err
}

func (w *Watch) lastFence() (f fsm.Fence) {
	w.View(func(m *fsm.Machine) { f = m.Counts().Fence })
	return f
}

func (w *Watch) forget(ctx context.Context, c fsm.Forget) error {
	for part := range slices.Chunk(c.Origins, fsm.MaxForgotten) {
		c.Origins = part
		if err := w.do(ctx, c); err != nil {
			return err
		}
	}
	return w.round(ctx) // so that the host is gone from the next status
}

// named returns the hosts with this name and, unless it is empty, this boot.
func (w *Watch) named(name, boot string) (list []*host) {
	for _, h := range w.hosts {
		if h.Named(name) && (boot == "" || boot == h.shortBoot()) && (h.connected || len(h.Tallies) > 0) {
			list = append(list, h)
		}
	}
	slices.SortFunc(list, func(a, b *host) int { return a.Record.Compare(b.Record.Origin) })
	return list
}

// chooseDown returns the hosts that an operator means by saying that name is down. If several boots
// have that name, these are the silent ones: an unwatched boot may well be running.
func chooseDown(named []*host, name string, asked time.Time) ([]*host, error) {
	var down []*host
	var answering *host
	boots, domains := make(map[string]bool), make(map[string]bool)
	for _, h := range named {
		switch {
		case h.heard().After(asked) || h.connected && len(h.Tallies) == 0:
			answering = h
		case h.connected || h.quiet() < SilentAfter || h.Record.State == fsm.HostPolled:
			return nil, ErrTooEarly
		default:
			down = append(down, h)
		}
		if boot := h.shortBoot(); boot != "" {
			boots[boot] = true
		}
		if _, domain := ident.SplitHost(h.fullName()); domain != "" {
			domains[domain] = true
		}
	}
	if answering != nil || len(boots) > 1 {
		down = slices.DeleteFunc(down, func(h *host) bool {
			return h.Record.State != fsm.HostSilent || h.Record.Boot == "" || len(boots) < 2
		})
	}
	name = transport.Excerpt(name)
	switch {
	case len(domains) > 1:
		return nil, api.Refusal(fmt.Sprintf("several hosts are called %s: give the full name, as lockctl hosts shows it", name))
	case len(down) > 0 || len(named) == 0:
		return down, nil
	case len(boots) > 1:
		return nil, api.Refusal(fmt.Sprintf("%d boots are called %s, and none of them is silent: choose one with --boot; lockctl hosts lists them", len(boots), name))
	}
	return nil, api.Refusal(fmt.Sprintf("%s still answers (%s): end its jobs there, or end one hold with lockctl break --fence", name, cmp.Or(answering, named[0]).voice()))
}

// voice says which program on the host answers.
func (h *host) voice() string {
	switch {
	case h.connected:
		return "its node is connected"
	case h.elsewhere.Equal(h.heard()):
		return "its node reaches another server"
	case h.waiter.Equal(h.heard()):
		return "a waiter there does"
	case h.pidstatd.After(h.client):
		return "its pidstatd does"
	}
	return "a holder there does"
}

func (h *host) printable() string { return transport.Excerpt(h.Record.Host) }
