package access

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	lookupTime  = 10 * time.Second // for one host name, at a start or a reload
	lookupEvery = 30 * time.Second

	// lookupPace is how long a lookup delays the next one at most. It spares the name server a burst.
	lookupPace = 5 * time.Millisecond
)

// hostMatch is the condition "host:..." of a rule.
type hostMatch interface{ has(caller netip.Addr) bool }

func parseHost(text string, named func(string) *hostName) (hostMatch, error) {
	if strings.Contains(text, "/") {
		p, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, errors.New("a network is an address, a slash and a number of bits, as in 192.0.2.0/24")
		}
		return network{p}, nil
	}
	ip, err := netip.ParseAddr(strings.Trim(text, "[]"))
	if err != nil {
		return named(text), nil
	}
	return network{netip.PrefixFrom(plain(ip), plain(ip).BitLen())}, nil
}

// plain returns the form in which addresses are compared.
func plain(ip netip.Addr) netip.Addr { return ip.Unmap().WithZone("") }

// network matches its addresses. A caller on the node's own host has all addresses of that host, so
// a rule means the same at the host's agent as at a server.
type network struct{ netip.Prefix }

func (n network) has(caller netip.Addr) bool {
	return n.Contains(caller) || isThisHost(caller) && slices.ContainsFunc(ownAddresses(), n.Contains)
}

// hostName matches the addresses of a name. A host often resolves its own name to a loopback
// address such as 127.0.1.1, so any address of the node's host stands for all of them.
type hostName struct {
	addresses atomic.Pointer[[]netip.Addr] // nil until a lookup has succeeded
}

func (h *hostName) has(caller netip.Addr) bool {
	all := h.addresses.Load()
	return all != nil && (slices.Contains(*all, caller) || isThisHost(caller) && slices.ContainsFunc(*all, isThisHost))
}

func (h *hostName) set(found []netip.Addr) {
	var all []netip.Addr
	for _, ip := range found {
		all = append(all, plain(ip))
	}
	h.addresses.Store(&all)
}

// hostNames has the host names of the rules.
type hostNames map[string]*hostName

func (all hostNames) withoutAddress() hostNames {
	missing := hostNames{}
	for name, h := range all {
		if h.addresses.Load() == nil {
			missing[name] = h
		}
	}
	return missing
}

// UnknownHosts returns the host names in the rules that have no address. It waits for no lookup.
func (a *Control) UnknownHosts() []string {
	return slices.Sorted(maps.Keys(a.names.Load().withoutAddress()))
}

// lookUp looks up the names side by side. Each answer takes effect at once. After a failure, a name
// keeps its addresses.
func (a *Control) lookUp(ctx context.Context, names hostNames, limit time.Duration) {
	var all sync.WaitGroup
	for name, h := range names {
		one, done := context.WithTimeout(ctx, limit)
		all.Go(func() {
			defer done()
			if found, err := a.lookup(one, "ip", name); err == nil && len(found) > 0 {
				h.set(found)
			}
		})
		select {
		case <-one.Done():
		case <-time.After(lookupPace):
		}
	}
	all.Wait()
}

// KeepLookingUp retries the lookup of each host name in the rules that has no address yet. It runs
// until ctx ends.
func (a *Control) KeepLookingUp(ctx context.Context) {
	t := time.NewTicker(lookupEvery)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
		a.lookUp(ctx, a.names.Load().withoutAddress(), lookupEvery) // nobody waits, so slow name servers get more time
	}
}

func isThisHost(ip netip.Addr) bool { return ip.IsLoopback() || slices.Contains(ownAddresses(), ip) }

// interfaceAddrs is replaced in tests.
var interfaceAddrs = net.InterfaceAddrs

var own struct {
	sync.Mutex
	addresses []netip.Addr
	read      time.Time
}

// ownAddresses returns this host's addresses as they were up to a second ago. It leaves out loopback
// and link-local addresses, which other hosts may have too.
func ownAddresses() []netip.Addr {
	own.Lock()
	defer own.Unlock()
	if time.Since(own.read).Abs() < time.Second {
		return own.addresses
	}
	if all, err := interfaceAddrs(); err == nil {
		own.addresses = nil
		for _, a := range all {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
				own.addresses = append(own.addresses, p.Addr())
			}
		}
	}
	own.read = time.Now()
	return own.addresses
}
