package access

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	oldKeyMemory = 25 * time.Hour // so that a daily job stays listed
	maxOldKeys   = 4096
)

// OldKeyUse is the latest connection from a host by a client that lacks the newest key.
type OldKeyUse struct {
	IP netip.Addr
	At time.Time
}

// oldKeys has the uses during one rotation.
type oldKeys struct {
	mu     sync.Mutex
	newest string // the id of the key that the clients lack
	last   map[netip.Addr]time.Time
}

func (o *oldKeys) note(newest string, ip netip.Addr) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.newest != newest {
		o.newest, o.last = newest, make(map[netip.Addr]time.Time)
	}
	if _, known := o.last[ip]; known || len(o.last) < maxOldKeys {
		o.last[ip] = time.Now()
	}
}

// OldKeyUses returns the hosts whose clients would be refused if only the last key of the file were left.
// The latest use comes first.
func (a *Control) OldKeyUses() (list []OldKeyUse) {
	ids, o := a.KeyIDs(), &a.oldKeys
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(ids) < 2 || ids[len(ids)-1] != o.newest {
		return nil
	}
	maps.DeleteFunc(o.last, func(_ netip.Addr, at time.Time) bool { return time.Since(at) > oldKeyMemory })
	for ip, at := range o.last {
		list = append(list, OldKeyUse{ip, at})
	}
	slices.SortFunc(list, func(a, b OldKeyUse) int { return b.At.Compare(a.At) })
	return list
}
