package access

import (
	"net/netip"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/transport"
)

const maxKeyUsers = 4096

// sharesKey reports whether a client on another host has shown the client key, or a certificate that was made with it.
func sharesKey(p keys.Peer, ip netip.Addr) bool {
	return p.Role == keys.Client && p.Key != "" && p.Token == nil && !isThisHost(ip)
}

type keyUser struct {
	name string
	ip   netip.Addr
}

// keyUsers has the latest connection of each client for which sharesKey is true.
type keyUsers struct {
	mu      sync.Mutex
	last    map[keyUser]time.Time
	dropped time.Time // the latest connection that last has had to forget
}

func (k *keyUsers) note(name string, ip netip.Addr) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.last == nil {
		k.last = make(map[keyUser]time.Time)
	}
	oldest, now := keyUser{transport.Excerpt(name), ip}, time.Now()
	k.last[oldest] = now
	if len(k.last) <= maxKeyUsers {
		return
	}
	k.dropped = now
	for user, at := range k.last {
		if at.Before(k.dropped) {
			oldest, k.dropped = user, at
		}
	}
	delete(k.last, oldest)
}

// KeyUsers returns the clients that Config.RefuseClientKey refuses, or would refuse, in no order. The list lacks
// no connection after dropped, which is zero if it lacks none since the node's start.
func (a *Control) KeyUsers() (list []api.KeyUser, dropped time.Time) {
	k := &a.keyUsers
	k.mu.Lock()
	defer k.mu.Unlock()
	for user, at := range k.last {
		list = append(list, api.KeyUser{User: transport.ToUTF8(user.name), Address: user.ip.String(), Last: at})
	}
	return list, k.dropped
}
