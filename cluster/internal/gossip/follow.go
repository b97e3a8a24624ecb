package gossip

import (
	"net"
	"slices"
	"time"
)

// memberlist advertises an IP address, but Config.Advertise may be a name. The name may follow a new
// address only after the node has started, as in a Kubernetes StatefulSet or with dynamic DNS.

const (
	// A node looks up its name every lookupEvery. When it finds that its host lacks the advertised
	// address, it does so every followEvery. That ends after followFor, because it is normal behind NAT.
	lookupEvery = time.Minute
	followEvery = 2 * time.Second
	followFor   = 10 * time.Minute
)

// advertise sets the address for the next memberlist.
func (g *Gossip) advertise(ip net.IP) {
	if g.conf.AdvertiseAddr = ip.String(); ip.To4() == nil && g.conf.BindAddr == "0.0.0.0" {
		g.conf.BindAddr = "::"
	}
}

// ownAddress returns the address of this node's gossip port, as the node advertises it.
func (g *Gossip) ownAddress() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.members[g.ID].gossipAddr
}

// followName keeps the advertised address in step with name, until the node stops.
func (g *Gossip) followName(name string) {
	g.switching.Lock()
	current, bind := net.ParseIP(g.conf.AdvertiseAddr), g.conf.BindAddr
	g.switching.Unlock()
	tick := time.NewTicker(followEvery)
	defer tick.Stop()
	var dropStaleDue <-chan time.Time
	for looked, listened := time.Now(), time.Now(); ; {
		select {
		case <-g.Context.Done():
			return
		case <-dropStaleDue:
			g.dropStale()
		case <-tick.C:
		}
		listens := g.addresses.listens(bind, current)
		if listens {
			listened = time.Now()
		}
		if time.Since(looked) < lookupEvery && (listens || time.Since(listened) > followFor) {
			continue
		}
		looked = time.Now()
		if next := g.addresses.movedTo(name, bind, g.Join, current); next != nil {
			g.log.Info("this node's name has a new address", "name", name, "from", current, "to", next)
			g.moveSelf(next)
			current, dropStaleDue = next, time.After(staleAfter)
		}
	}
}

// moveSelf advertises another address. The other nodes see a conflict, and resolve it.
func (g *Gossip) moveSelf(ip net.IP) {
	g.switching.Lock()
	defer g.switching.Unlock()
	g.advertise(ip)
	if g.replaceList() {
		g.JoinNow()
		g.rejoin(g.others())
	}
}

// listens reports whether a port that is bound to bind receives packets for ip without NAT.
func (a addressing) listens(bind string, ip net.IP) bool {
	if on := net.ParseIP(bind); !on.IsUnspecified() {
		return on.Equal(ip)
	}
	return ip.IsLoopback() || slices.ContainsFunc(a.own(), ip.Equal)
}

// movedTo returns the address to advertise in place of current, or nil. The other parameters are those
// of advertised. A node never gives up an address of its own for one that it does not have yet.
func (a addressing) movedTo(name, bind string, join []string, current net.IP) net.IP {
	ips, err := a.lookup(name)
	if err != nil {
		return nil
	}
	a.lookup = func(string) ([]net.IP, error) { return ips, nil }
	next, err := a.advertised(name, bind, join)
	if err != nil || next.Equal(current) {
		return nil
	}
	has, hasNext := a.listens(bind, current), a.listens(bind, next)
	gotNetwork := current.IsLoopback() && !next.IsLoopback() // see initial
	if has && !hasNext || has == hasNext && !gotNetwork && slices.ContainsFunc(ips, current.Equal) {
		return nil
	}
	return next
}
