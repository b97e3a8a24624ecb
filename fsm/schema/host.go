package schema

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// This file says where requests come from. An origin is a host's name with a boot id, a Host is the leader's record of an
// origin, and a site is a host together with its containers.

const (
	// MaxHosts is the largest number of [Host] records in the table.
	MaxHosts = 65_536
	// MaxNoted is the largest length of each list in a [NoteHosts], and MaxForgotten in a [Forget].
	// Both fit into MaxCommand with the longest names.
	MaxNoted     = 32
	MaxForgotten = 180
)

// HostState says whether the cluster would learn of the end of a process.
type HostState uint8

const (
	HostConnected HostState = iota // a connected node watches the processes
	HostPolled                     // a pidstatd answers for them
	HostUnwatched                  // nothing watches them
	HostSilent                     // the host has stopped answering
)

func (s HostState) String() string {
	return word(int(s), "connected", "pidstatd", "unwatched", "silent")
}

// Host is the leader's record of an origin. The table never changes it, and reads it only for [Sites], Paused.Computer and Break.Wary.
type Host struct {
	Origin
	State HostState
	Heard Millis // with HostSilent: the Unix time of the last contact
	Note  string // with HostSilent: why the host is not switched off; only shown to people

	// If Node is set, Origin and the fields below come from a node on the host, not from a client.
	Node     bool
	Alias    string // another name of the host
	Below    bool   // the node also watches the containers of its boot
	Computer Computer
	Cloned   bool // another boot of the same Computer has run at the same time
}

// Computer tells a reboot from a clone. A field is empty if it is not known.
type Computer struct {
	System string `json:"system,omitempty"` // a hash of the machine id and the host's name
	Cards  string `json:"cards,omitempty"`  // a hash of the built-in addresses of the network cards
	IP     string `json:"ip,omitempty"`
}

// Hosts is sorted by origin. A list is never changed, so snapshots share it with the table.
type Hosts []*Host

// Search returns the position of an origin's record, and whether there is one.
func (list Hosts) Search(o Origin) (int, bool) {
	return slices.BinarySearchFunc(list, o, (*Host).Compare)
}

// Find returns the record of an origin, or nil.
func (list Hosts) Find(o Origin) *Host {
	if i, ok := list.Search(o); ok {
		return list[i]
	}
	return nil
}

// Doubt returns the record of a hold's origin if the hold may have outlived its job, and otherwise nil.
func (list Hosts) Doubt(h *Hold) *Host {
	r := list.Find(h.Process.Origin())
	if r == nil || h.Suspended != nil {
		return nil
	}
	endGoesUnseen := r.State == HostSilent || r.State == HostUnwatched && h.bound()
	if endGoesUnseen {
		return r
	}
	return nil
}

// NoteHosts deletes the records in Drop, and then stores those in Set, as far as there is room.
type NoteHosts struct {
	Drop []Origin
	Set  []Host
}

// Forget says that all processes of some origins have ended. Their waiters end, and so do their holds
// up to Fence, without notice. The cause is CauseBroken. A hold that is being resumed is suspended again.
type Forget struct {
	Origins []Origin
	Fence   Fence // a later hold may belong to a new boot, if its origin has only a name
	By      string

	// With Wait, a hold whose job may still work by its Failover gets notice instead, as after a
	// [Break]. That keeps the job of a host that is only cut off apart from the next. It needs [FormatOutages].
	Wait bool `json:",omitempty"`
}

func (NoteHosts) kind() byte { return kindNoteHosts }

func (c Forget) kind() byte {
	if c.Wait {
		return kindForgetWait
	}
	return kindForget
}

func (h *Host) texts() [7]*string {
	return [...]*string{&h.Host, &h.Boot, &h.Note, &h.Alias, &h.Computer.System, &h.Computer.Cards, &h.Computer.IP}
}

// Validate returns an error if the table cannot store the record.
func (h *Host) Validate() error {
	for _, s := range h.texts() {
		if err := wire.CheckText("description of a host", *s, MaxHost); err != nil {
			return err
		}
	}
	if h.State > HostSilent {
		return fmt.Errorf("state %d of a host is not known", h.State)
	}
	return nil
}

func (c NoteHosts) validate() error {
	if len(c.Set) > MaxNoted {
		return fmt.Errorf("more than %d hosts", MaxNoted)
	}
	err := validateOrigins(c.Drop, MaxNoted)
	for i := range c.Set {
		err = cmp.Or(err, c.Set[i].Validate())
	}
	return err
}

func (c Forget) validate() error {
	return cmp.Or(validateOrigins(c.Origins, MaxForgotten), wire.CheckText("user name", c.By, MaxOwner))
}

func validateOrigins(list []Origin, bound int) (err error) {
	if len(list) > bound {
		return fmt.Errorf("more than %d hosts", bound)
	}
	for _, o := range list {
		err = cmp.Or(err, checkProcess(Process{Host: o.Host, Boot: o.Boot}))
	}
	return err
}

// LeastHost is the smallest size of an encoded Host, in bytes.
const LeastHost = 12

// AppendHost writes the record of a host.
func AppendHost(b []byte, h *Host) []byte {
	for _, s := range h.texts() {
		b = wire.AppendString(b, *s)
	}
	b = wire.AppendUvarints(b, uint64(h.State), uint64(h.Heard))
	return wire.AppendBool(wire.AppendBool(wire.AppendBool(b, h.Node), h.Below), h.Cloned)
}

// ReadHost reads the result of [AppendHost].
func ReadHost(r *wire.Reader) (h Host) {
	for _, s := range h.texts() {
		*s = r.Text(MaxHost, "description of a host")
	}
	h.State, h.Heard = HostState(r.UpTo(uint64(HostSilent), "state of a host")), ReadMillis(r)
	h.Node, h.Below, h.Cloned = r.Bool(), r.Bool(), r.Bool()
	return h
}

// Origin says where a request comes from: the fields Host and Boot of its [Process].
type Origin struct{ Host, Boot string }

// ByName ends a Process.Boot in place of the pid namespace, if a node has added the boot for a client
// that sends only its host's name. It needs [FormatHosts].
const ByName = ident.ByName

// Origin returns where the process runs.
func (p Process) Origin() Origin { return Origin{p.Host, p.Boot} }

// BootID returns the kernel's boot id without the pid namespace, or "".
func (o Origin) BootID() string { return ident.ParseBoot(o.Boot).ID() }

// Compare orders origins by host, and then by boot.
func (o Origin) Compare(p Origin) int {
	return cmp.Or(cmp.Compare(o.Host, p.Host), cmp.Compare(o.Boot, p.Boot))
}

// MeansHost reports whether a name that a user has typed means this host. The rules are those of
// [Pauses.Covering].
func MeansHost(typed, host string) bool { return ident.MeansHost(typed, host) }

// Tally counts the claims of an origin. A suspended hold has no origin, because its job is on disk.
type Tally struct {
	Origin
	Holds, Waits int
	Bound        int // the holds that need a watcher, and are not tied
	Attended     int // see [Hold.Attended]
	SelfFreeing  int // see [Hold.EndsBySilence]
	Overdue      int // the holds that are unwanted or beyond: see [Contact]
}

// Attended reports whether the holder stays connected to a node. It has to, if it wants notice or failover.
func (h *Hold) Attended() bool { return h.Notice != 0 || h.Failover != 0 }

// EndsBySilence reports whether the hold's locks come free by themselves if its host dies.
func (h *Hold) EndsBySilence() bool { return h.Lease != 0 || h.Failover != 0 && !h.Pin.Pinned }

// NeedsWatcher reports whether the hold should end with its process, and would stay without a report of that end.
func (h *Hold) NeedsWatcher() bool { return h.Autounlock && !h.EndsBySilence() && h.ReturnBy() == 0 }

func (h *Hold) bound() bool { return h.NeedsWatcher() && !h.Tied() }

// Count adds n holds like h, or n waiters if h is nil.
func (u *Tally) Count(h *Hold, n int) {
	if h == nil {
		u.Waits += n
		return
	}
	u.Holds += n
	if h.bound() {
		u.Bound += n
	}
	if h.EndsBySilence() {
		u.SelfFreeing += n
	}
	if h.Contact >= ContactUnwanted {
		u.Overdue += n
	}
	if h.Attended() {
		u.Attended += n
	}
}

// OriginOf returns the origin of a hold, or of w if h is nil.
func OriginOf(h *Hold, w *Wait) (o Origin, ok bool) {
	if h == nil {
		o = w.Request.Process.Origin()
	} else if h.Suspended == nil && !h.IsReserved() {
		o = h.Process.Origin()
	}
	return o, o.Host != ""
}

// ByOrigin orders tallies by their origins.
func ByOrigin(a, b Tally) int { return a.Compare(b.Origin) }

// Origins is like fsm.View.Origins, for the claims in t.
func (t Table) Origins() (all []Tally) {
	places := make(map[Origin]int)
	count := func(h *Hold, w *Wait) {
		o, ok := OriginOf(h, w)
		if !ok {
			return
		}
		if _, known := places[o]; !known {
			places[o] = len(all)
			all = append(all, Tally{Origin: o})
		}
		all[places[o]].Count(h, 1)
	}
	for _, h := range t.Holds {
		count(h, nil)
	}
	for _, w := range t.Waits {
		count(nil, w)
	}
	slices.SortFunc(all, ByOrigin)
	return all
}

// FormatSites is the first format in which a node's name covers its containers.
const FormatSites = 8

// FormatNameless is the first format in which a process without a host name runs on no site. Its claims are not
// indexed by origin, so the beginning and the end of a drain do not find them.
const FormatNameless = 10

// Sites says on which host a container runs. It follows from the [Host] records of the nodes that watch
// containers, and is never changed. It is empty below format 8.
type Sites struct {
	names map[string][]string // of the nodes, by boot id

	needsHost bool // see FormatNameless
}

// SiteNames returns the names that cover the containers of a record's boot, the fuller one first.
func (h *Host) SiteNames() []string {
	if h == nil || !h.Below || h.BootID() == "" {
		return nil
	}
	return slices.DeleteFunc([]string{h.Alias, h.Host}, func(name string) bool { return name == "" })
}

// SitesOf returns the sites that the records describe in a format.
func SitesOf(records Hosts, format uint64) (s Sites) {
	if format < FormatSites {
		return s
	}
	s.needsHost = format >= FormatNameless
	for _, h := range records {
		for _, name := range h.SiteNames() {
			if s.names == nil {
				s.names = make(map[string][]string, len(records))
			}
			s.names[h.BootID()] = append(s.names[h.BootID()], name)
		}
	}
	return s
}

// Around returns the names of the host on which an origin runs under a name of its own, or nil. The caller
// must not change the list.
func (s Sites) Around(o Origin) []string {
	boot := ident.ParseBoot(o.Boot)
	names := s.names[boot.ID()]
	nameless := s.needsHost && o.Host == ""
	if nameless || boot.ByName() || slices.ContainsFunc(names, func(name string) bool { return ident.SameHost(name, o.Host) }) {
		return nil
	}
	return names
}

// HostOf returns the first name of [Sites.Around], or "".
func (s Sites) HostOf(o Origin) string {
	if names := s.Around(o); names != nil {
		return names[0]
	}
	return ""
}

// Means is like [MeansHost], but the name of a host also means its containers.
func (s Sites) Means(typed string, o Origin) bool {
	means := func(host string) bool { return ident.MeansHost(typed, host) }
	return means(o.Host) || slices.ContainsFunc(s.Around(o), means)
}

// Covering is like [Pauses.Covering], but the drain of a host also covers its containers.
func (s Sites) Covering(p Pauses, locks []string, o Origin) []int {
	if len(p) == 0 {
		return nil
	}
	found := p.Covering(locks, o.Host)
	for _, name := range s.Around(o) {
		for _, i := range p.Covering(nil, name) {
			if !slices.Contains(found, i) {
				found = append(found, i)
			}
		}
	}
	return found
}

// Drains reports whether one of the pauses drains the host of an origin.
func (s Sites) Drains(p Pauses, o Origin) bool { return s.Covering(p, nil, o) != nil }

// HasBoot reports whether a record of a host has this boot id.
func (s Sites) HasBoot(id string) bool { return s.names[id] != nil }
