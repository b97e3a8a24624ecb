package liveness

import (
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// Place says which processes this node watches. A client's request names the boot id and the
// pid namespace of its process. The node watches the process if both are the node's own. The
// node also watches:
//   - A process whose request has this host's name and no boot id. Old clients send such
//     requests. The host names must match exactly, since two hosts must never be taken for each
//     other. If a node has added the boot id (schema.ByName), that must match too.
//   - Processes in containers, if the node runs in the host's own pid namespace. From there,
//     the node sees all processes of the host.
type Place struct {
	Hosts []string `json:"hosts"`
	Boot  string   `json:"boot"`            // boot id, slash, pid namespace
	Below bool     `json:"below,omitempty"` // the node runs in the host's own pid namespace, so it also watches processes in containers
	Past  []string `json:"past,omitempty"`  // earlier boots with this data directory; the leader decides whether they are over
}

// ThisPlace is where this program runs.
func ThisPlace(hosts ...string) Place {
	slices.Sort(hosts)
	hosts = slices.DeleteFunc(slices.Compact(hosts), func(h string) bool { return h == "" })
	return Place{Hosts: hosts, Boot: pidprobe.Here()}
}

func (p Place) boot() ident.Boot { return ident.ParseBoot(p.Boot) }

// Has reports whether a node at this place watches the process q. If a process names the boot but
// no pid namespace, it counts as a process of this node's pid namespace.
func (p Place) Has(q schema.Process) bool {
	boot := ident.ParseBoot(q.Boot)
	return p.Counts(q) || q.PID > 0 && p.Below && boot.SameKernel(p.boot()) && !boot.ByName()
}

// Covers returns a function like Has for origins. That is quick for the many origins of other boots.
func (p Place) Covers() func(schema.Origin) bool {
	id := p.boot().ID()
	return func(o schema.Origin) bool {
		return (o.Boot == "" || strings.HasPrefix(o.Boot, id)) && p.Has(schema.Process{Host: o.Host, Boot: o.Boot, PID: 1})
	}
}

// Counts reports whether q.PID is a pid of this node's pid namespace, in the current boot. If q
// names no boot, its host name decides.
func (p Place) Counts(q schema.Process) bool {
	if q.PID < 1 || q.Boot == "" {
		return q.PID > 0 && slices.Contains(p.Hosts, q.Host)
	}
	own, boot := p.boot(), ident.ParseBoot(q.Boot)
	if boot.ByName() {
		return boot.SameKernel(own) && slices.Contains(p.Hosts, q.Host)
	}
	return boot == own || boot == own.Kernel()
}

// Outlived reports whether a process belongs to an earlier boot of this machine.
func (p Place) Outlived(q schema.Process) bool {
	boot := q.Origin().BootID()
	return q.PID > 0 && boot != "" && slices.Contains(p.Past, boot)
}

// Keys returns every value that [KeyOf] can return for a process of this place. A server uses the
// keys to find the nodes that watch a process, for example to send events to these nodes.
func (p Place) Keys() []string {
	keys := slices.Clone(p.Hosts)
	if own := p.boot().ID(); own != "" {
		keys = append(keys, "/"+own)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

// KeyOf returns the key of a process: a slash and the id of its boot, or its host's name if the
// boot is not known.
func KeyOf(p schema.Process) string {
	if p.Boot == "" {
		return p.Host
	}
	return "/" + p.Origin().BootID()
}

// Probed converts a process to the type of package pidprobe.
func Probed(p schema.Process) pidprobe.Process {
	bare := p.Start == 0 && ident.ParseBoot(p.Boot).Namespace() == ""
	return pidprobe.Process{Host: p.Host, PID: p.PID, Start: p.Start, Boot: p.Origin().BootID(), Bare: bare}
}

// Lost reports whether q is dead. The caller must know that q ran on this host. If q is in
// another boot or pid namespace, such as a container's, the result is always false.
//
// Read q's hold from the table before calling Lost, not afterwards. Suppose that Lost returns true,
// and then a new process reuses the pid and takes the lock. A later read would find the new
// process's hold, and the caller would treat it as lost.
func (p Place) Lost(q schema.Process) bool {
	return (q.Boot == "" || p.Counts(q)) && pidprobe.Check(Probed(q)) == pidprobe.Dead
}

// Hold is a hold or a waiter that ends with a process. A waiter has no Fence.
type Hold struct {
	Process     schema.Process
	Fence       schema.Fence
	QueueNumber schema.QueueNumber `json:"Ticket"`
	Unsure      string             `json:",omitempty"` // see schema.Hold.Unsure
	Anchors     bool               `json:",omitempty"` // see schema.Acquire.Anchors
	File        File               `json:",omitzero"`  // see files.go

	WantsExit bool `json:",omitempty"` // see schema.Hold.WantsExit

	IsScript  bool        `json:",omitempty"` // it has the id of lockersh --for
	Subshells []family.ID `json:",omitempty"` // see subshellsOf
	Locks     []uint64    `json:",omitempty"` // see lockKeys
}

// HeldBy lists the holds and waiters that have autounlock, and whose process is watched at the
// place p.
func HeldBy(p Place, holds []*schema.Hold, waits []*schema.Wait) []Hold {
	var list []Hold
	for _, h := range holds {
		if h.Autounlock && p.Has(h.Process) {
			list = append(list, Hold{
				File:    fileOf(h.Owner, h.Locks),
				Process: h.Process, Fence: h.Fence, Unsure: h.Unsure(), Anchors: h.Details().Anchors, WantsExit: h.WantsExit(),
				IsScript: h.Details().PublicID(), Subshells: subshellsOf(h.Owner), Locks: lockKeys(h.Locks),
			})
		}
	}
	for _, w := range waits {
		if w.Request.Autounlock && p.Has(w.Request.Process) {
			list = append(list, Hold{Process: w.Request.Process, QueueNumber: w.QueueNumber, Locks: lockKeys(w.Request.Locks)})
		}
	}
	return list
}
