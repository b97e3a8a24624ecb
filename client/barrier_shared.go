package client

import (
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/pidprobe"
)

// reservedPIDs is the kernel's RESERVED_PIDS. On a host, lower pids belong to kernel threads and the first daemons.
const reservedPIDs = 300

// sharedName is what a barrier in a container knows about a process with the container's host name. The host may
// have that name too, so the pid can be the container's or the host's. The barrier asks both, and waits for
// whichever it finds.
type sharedName struct {
	wasInside, endedInside bool
	outside                outside
}

// outside is what the cluster says about a process with a shared name.
type outside uint8

const (
	outsideUnsure outside = iota
	outsideFound
	outsideNone // it has ended, or the cluster knows no such host but this container
)

// mayShareName reports whether a name of this host may also be that of the host around it.
func mayShareName(host string) bool {
	return ident.LowerHost(host) != "localhost" && ident.ParseBoot(pidprobe.Here()).InContainer()
}

// noteShared is note for a process with a shared name.
func (w *barrierWait) noteShared(n processNews, a *awaited) {
	p, s := n.Process, a.shared
	switch {
	case n.direct && n.Verdict == pidprobe.Dead:
		s.endedInside = true
	case n.direct:
		s.wasInside = true
	case n.Verdict == pidprobe.Alive:
		s.outside, a.cluster = outsideFound, n.ProcessStatus
	case n.Verdict == pidprobe.Dead, s.outside != outsideFound && w.knowsNoHost(n.Doubt):
		s.outside = outsideNone
	default:
		a.cluster = n.ProcessStatus
	}
	meansInside := s.wasInside && (s.outside != outsideFound || p.PID < reservedPIDs)
	switch {
	case s.endedInside && (meansInside || s.outside == outsideNone):
		w.end(p)
	case s.endedInside && s.wasInside:
		a.cluster.Doubt = fmt.Errorf("the process has ended in this container, but the host has its name and a process %d too: for the container's, write localhost:%[1]d", p.PID)
		w.setAlive(p, false)
	default:
		w.setAlive(p, s.wasInside || a.cluster.Verdict == pidprobe.Alive)
	}
}

// knowsNoHost reports whether a doubt means that no node could ever answer for a host around this container.
func (w *barrierWait) knowsNoHost(doubt error) bool {
	if errors.Is(doubt, errUnasked) {
		c, err := clientconfig.Load()
		return err == nil && c.Servers == nil && w.Config.Hosts == nil && w.Config.Dial == nil
	}
	_, isContained := errors.AsType[locker.ContainedError](doubt)
	return isContained || errors.Is(doubt, ErrNoNode)
}
