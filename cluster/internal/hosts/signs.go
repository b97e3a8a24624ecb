package hosts

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// Sought describes a host that the leader does not hear.
type Sought struct {
	Origins []fsm.Origin `json:"origins"`
	Fences  []fsm.Fence  `json:"fences"` // some of its holds
}

// Voice is a kind of program that shows a host to be alive.
type Voice string

const (
	VoiceNode   Voice = "node"
	VoiceHolder Voice = "holder"
	VoiceWaiter Voice = "waiter"
)

// Sign is a server's last contact with a program on a sought host.
type Sign struct {
	Host  int           `json:"host"` // an index into the question
	Voice Voice         `json:"voice"`
	Age   time.Duration `json:"age"`
}

// askServers collects what all servers have heard of the hosts. One broken link hides a host from
// the leader alone. Hosts that have just spoken need no question.
func (w *Watch) askServers(ctx context.Context, hosts []*host, holds map[*host][]*fsm.Hold) error {
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool {
		return len(h.Tallies) == 0 && !h.Record.Node || time.Since(h.heard()) < SilentAfter/2
	})
	if len(hosts) == 0 {
		return nil
	}
	sought := make([]Sought, len(hosts))
	for i, h := range hosts {
		sought[i].Origins = h.Origins()
		if !slices.Contains(sought[i].Origins, h.Record.Origin) {
			sought[i].Origins = append(sought[i].Origins, h.Record.Origin)
		}
		for _, hold := range holds[h] {
			sought[i].Fences = append(sought[i].Fences, hold.Fence)
		}
	}
	asked := time.Now()
	signs, err := w.Signs(ctx, sought)
	for _, s := range signs {
		if s.Host >= 0 && s.Host < len(hosts) {
			hosts[s.Host].hear(s.Voice, asked.Add(-s.Age))
		}
	}
	return err
}

func (h *host) hear(v Voice, at time.Time) {
	switch v {
	case VoiceNode:
		h.node, h.elsewhere = latest(h.node, at), latest(h.elsewhere, at)
	case VoiceWaiter:
		h.waiter = latest(h.waiter, at)
	default:
		h.client = latest(h.client, at)
	}
}
