package view

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// Concern selects holds of one lock that a waiter should know of. With a PID, these are the holds of that
// process. Otherwise it is one hold in doubt: see doubtedHold.
type Concern struct {
	Lock string `json:"lock"` // encoded by transport.ToUTF8
	Host string `json:"host,omitempty"`
	Boot string `json:"boot,omitempty"`
	PID  int32  `json:"pid,omitempty"`
}

// Obstacles returns the holds for each concern, as [Lock.Why] describes them. It reads no queue.
func Obstacles(m *fsm.Machine, now fsm.Millis, concerns []Concern) [][]api.Hold {
	doubts := slices.ContainsFunc(m.Hosts(), func(h *fsm.Host) bool { return h.State == fsm.HostSilent || h.State == fsm.HostUnwatched })
	found := make([][]api.Hold, len(concerns))
	for i, c := range concerns {
		name := transport.FromUTF8(c.Lock)
		var holds []*fsm.Hold
		if c.PID != 0 {
			holds = holdsOfProcess(m, c, name)
		} else if doubts {
			holds = doubtedHold(m, name)
		}
		if holds == nil {
			continue
		}
		for _, h := range lockWith(m, now, name, holds).Why(time.Now(), NoCommands).Holders {
			found[i] = append(found[i], h.Hold)
		}
	}
	return found
}

func holdsOfProcess(m *fsm.Machine, c Concern, lock string) (holds []*fsm.Hold) {
	for h := range m.HoldsFrom(fsm.Origin{Host: c.Host, Boot: c.Boot}) {
		if h.Process.PID == c.PID && slices.Contains(h.Locks, lock) && len(holds) < transport.MaxNews {
			holds = append(holds, h)
		}
	}
	return holds
}

// doubtedHold prefers a hold of a silent host that may never end, then another one of a silent host, and then
// an unwatched one that may never end.
func doubtedHold(m *fsm.Machine, lock string) (one []*fsm.Hold) {
	silent := false
	for _, h := range m.Holders(lock) {
		switch host := m.Hosts().Doubt(h); {
		case host == nil:
		case host.State == fsm.HostSilent && !h.EndsBySilence():
			return []*fsm.Hold{h}
		case host.State == fsm.HostSilent && !silent:
			one, silent = []*fsm.Hold{h}, true
		case one == nil && !h.EndsBySilence():
			one = []*fsm.Hold{h}
		}
	}
	return one
}
