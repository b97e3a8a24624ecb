package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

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

func (list Hosts) search(o Origin) (int, bool) {
	return slices.BinarySearchFunc(list, o, (*Host).Compare)
}

// Find returns the record of an origin, or nil.
func (list Hosts) Find(o Origin) *Host {
	if i, ok := list.search(o); ok {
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

// Hosts returns the leader's records.
func (m *Machine) Hosts() Hosts { return m.records }

// TallyOf counts the claims of one origin. It returns the zero value if there are none.
func (m *Machine) TallyOf(o Origin) Tally {
	list, found := m.origins[o]
	if !found {
		return Tally{}
	}
	return list.Tally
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

func (m *Machine) noteHosts(c NoteHosts) Result {
	list, renamed := slices.Clone(m.records), false
	for _, o := range c.Drop {
		if i, ok := list.search(o); ok {
			renamed = renamed || list[i].Below
			list = slices.Delete(list, i, i+1)
		}
	}
	var set Hosts
	for _, h := range c.Set {
		set = append(set, &h)
		renamed = renamed || !slices.Equal(list.Find(h.Origin).siteNames(), h.siteNames())
		if i, ok := list.search(h.Origin); ok {
			list[i] = &h
		} else if len(list) < MaxHosts {
			list = slices.Insert(list, i, &h)
		}
	}
	m.records = list
	m.completeDrains(set)
	if renamed {
		m.updateSites()
	}
	return Result{}
}

func (m *Machine) forget(c Forget) Result {
	// The waiters come first, so the end of a run cannot skip a waiter that is still in this list.
	for _, cl := range m.claimsFrom(c.Origins) {
		switch h := cl.hold; {
		case h == nil:
			m.loseWaiter(cl, CauseBroken)
		case h.Fence > c.Fence, m.Hold(h.Fence) == nil: // an order may have ended it with an earlier hold
		case h.Resumed != nil && h.Ending == nil:
			m.suspendHold(cl, h.Resumed, CauseProcessGone)
		case c.Wait && h.MayWork(m.now) && !(h.awaited() && h.Pin.Pinned): // no time would end such a hold
			updated := *h
			updated.Notice = max(h.Notice, 1) // only a hold with a Notice can be ending
			m.replaceHold(cl, &updated)
			m.noticeBreak(cl, c.By, false)
		default:
			m.endHold(cl, CauseBroken, c.By)
		}
	}
	m.grantWaiters()
	return Result{}
}

func (h *Host) texts() [7]*string {
	return [...]*string{&h.Host, &h.Boot, &h.Note, &h.Alias, &h.Computer.System, &h.Computer.Cards, &h.Computer.IP}
}

// Validate returns an error if the table cannot store the record.
func (h *Host) Validate() error {
	for _, s := range h.texts() {
		if err := checkText("description of a host", *s, MaxHost); err != nil {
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
	return cmp.Or(validateOrigins(c.Origins, MaxForgotten), checkText("user name", c.By, MaxOwner))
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

func (m *Machine) checkRecords() error {
	for i, h := range m.records {
		if m.format < FormatHosts || i > 0 && m.records[i-1].Compare(h.Origin) >= 0 {
			return errors.New("I24: a host is repeated, out of order, or in a table of an earlier format")
		}
	}
	return nil
}

// leastHost is the smallest size of an encoded Host, in bytes.
const leastHost = 12

func appendHost(b []byte, h *Host) []byte {
	for _, s := range h.texts() {
		b = appendString(b, *s)
	}
	b = appendUvarints(b, uint64(h.State), uint64(h.Heard))
	return appendBool(appendBool(appendBool(b, h.Node), h.Below), h.Cloned)
}

func (r *reader) host() (h Host) {
	for _, s := range h.texts() {
		*s = r.text(MaxHost, "description of a host")
	}
	h.State, h.Heard = HostState(r.upTo(uint64(HostSilent), "state of a host")), r.millis()
	h.Node, h.Below, h.Cloned = r.bool(), r.bool(), r.bool()
	return h
}

func (r *reader) records(m *Machine) {
	if m.format >= FormatHosts {
		for range r.count(MaxHosts, leastHost, "hosts") {
			m.records = append(m.records, new(r.host()))
		}
	}
	m.sites = m.findSites()
}
