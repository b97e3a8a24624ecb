package pidwatch

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

// boot is one boot of a host, or one container, in which a node runs or has run.
type boot struct {
	hosts.Uptime
	source Source // nil unless its node is connected
}

// A Directory says who answers for a process, at one moment.
type Directory struct {
	// Processes, if not nil, returns the processes of an origin that hold or wait with autounlock.
	Processes func(schema.Origin) []schema.Process
	processes map[schema.Origin]map[int32]schema.Process // its results so far

	byTag     map[string]*boot
	byName    map[string][]*boot         // by the keyOf of each name and address
	forgotten map[string]hosts.Uptime    // the latest of the hosts without a node, by keyOf
	claimed   map[string][]schema.Origin // those with holds or waiters, by keyOf
}

// NewDirectory lists the boots in the table's records. The tallies are the table's too.
func NewDirectory(records schema.Hosts, tallies []schema.Tally) *Directory {
	d := &Directory{byTag: make(map[string]*boot), byName: make(map[string][]*boot), claimed: make(map[string][]schema.Origin)}
	d.forgotten, d.processes = make(map[string]hosts.Uptime), make(map[schema.Origin]map[int32]schema.Process)
	for _, b := range hosts.Uptimes(records) {
		switch key := keyOf(b.Host); {
		case !b.Nodeless:
			d.Add(b, nil)
		case b.Since.After(d.forgotten[key].Since):
			d.forgotten[key] = b
		}
	}
	for _, u := range tallies {
		key := keyOf(u.Host)
		d.claimed[key] = append(d.claimed[key], u.Origin)
	}
	return d
}

// Add notes that a connected node answers for a boot. A later call for the same boot takes precedence.
func (d *Directory) Add(described hosts.Uptime, source Source) {
	if described.Boot == "" {
		return // the node watches no processes
	}
	tag := birth.Tag(described.Boot)
	b := &boot{described, source}
	for _, key := range slices.Compact([]string{keyOf(b.Host), keyOf(cmp.Or(b.Alias, b.Host)), keyOf(b.IP)}) {
		d.byName[key] = append(slices.DeleteFunc(d.byName[key], func(old *boot) bool { return old.Origin == b.Origin }), b)
	}
	d.byTag[tag] = b
}

// keyOf returns an address, or the first label of a name.
func keyOf(host string) string {
	ip, err := netip.ParseAddr(host)
	if err == nil {
		return ip.Unmap().String()
	}
	short, _ := ident.SplitHost(host)
	return short
}

// Route returns the Source for a place. If no node can be asked, that is a [Report].
func (d *Directory) Route(p Place) Source {
	switch b := d.byTag[p.tag]; {
	case p.tag == "":
		return d.routeByName(p.host, p.pid)
	case b == nil:
		return unknownReport("the cluster has no record of this boot of %s: start lockerd there, or begin the wait again", p.host)
	default:
		return d.routeTo(b)
	}
}

func (d *Directory) routeTo(b *boot) Source {
	switch {
	case b.source != nil:
		return b.source
	case b.Over:
		return ended
	default:
		return d.disconnected(b)
	}
}

// routeByName finds the Source for a process that no node has identified yet.
//
// For 10 minutes after a host was forgotten or switched off, a new barrier counts every pid there as ended, unless the
// host has a node or a lock again. This works only for a host that has had a node. Of the hosts that have left, the
// cluster remembers the last 8,192 boots.
func (d *Directory) routeByName(name string, pid int32) Source {
	named := slices.DeleteFunc(slices.Clone(d.byName[keyOf(name)]), func(b *boot) bool { return !b.isCalled(name) })
	if len(named) == 0 {
		return cmp.Or(d.inOwnContainer(name, pid), d.withoutNode(name))
	}
	best := slices.MaxFunc(named, func(a, b *boot) int { return cmp.Or(a.rank()-b.rank(), a.Since.Compare(b.Since)) })
	switch {
	case slices.ContainsFunc(named, best.isRival):
		return unknownReport("several hosts are called %s: give the full name or the address; lockctl hosts lists them", name)
	case best.source != nil:
		return d.atNode(best, name, pid)
	case best.StillDown() && d.claimed[keyOf(best.Host)] == nil:
		return ended
	}
	return d.disconnected(best)
}

func (d *Directory) withoutNode(name string) Source {
	r := Report{State: transport.ProcessNoNode, Reason: "no node runs on " + name + ": start an agent there, or use its name from lockctl hosts"}
	if u := d.forgotten[keyOf(name)]; u.Over && schema.MeansHost(name, u.Host) && d.claimed[keyOf(name)] == nil {
		return endedBefore{r, u.Since}
	}
	return r
}

func (d *Directory) disconnected(b *boot) Report {
	name := transport.Excerpt(b.Host)
	if slices.ContainsFunc(d.byName[keyOf(b.Host)], func(other *boot) bool { return other.source != nil }) {
		return unknownReport("the node of %s is disconnected, and another boot has that name: if the first is over, an operator or administrator can run lockctl forget %[1]s --boot %s", name, b.ShortBoot())
	}
	return unknownReport("the node of %s is disconnected: start lockerd there or, if the host is down, an operator or administrator can run lockctl forget %[1]s", name)
}

func (b *boot) isCalled(name string) bool {
	ip, err := netip.ParseAddr(name)
	if err == nil {
		return !ip.Unmap().IsLoopback() && keyOf(name) == keyOf(b.IP) // a loopback address means the client's own host
	}
	return ident.LowerHost(name) == ident.LowerHost(b.Host) || schema.MeansHost(name, cmp.Or(b.Alias, b.Host))
}

// rank is higher for the boot that a shared name more likely means.
func (b *boot) rank() int {
	switch {
	case b.source != nil && !inContainer(b.Boot):
		return 3
	case b.source != nil:
		return 2
	case !b.Over:
		return 1
	}
	return 0
}

// isRival reports whether a name that means b could as well mean the other boot.
func (b *boot) isRival(other *boot) bool {
	switch {
	case other.Boot == b.Boot, other.Over:
		return false
	case other.BootID() == b.BootID(): // a host and its containers
		return inContainer(b.Boot) && (other.source != nil || !inContainer(other.Boot))
	}
	return other.source != nil || b.domain() != "" && other.domain() != "" && b.domain() != other.domain()
}

func (b *boot) domain() string {
	_, domain := ident.SplitHost(cmp.Or(b.Alias, b.Host))
	return domain
}
