package tie

import (
	"crypto/rand"
	"sync/atomic"
)

// deputy is set by Delegate.
var deputy atomic.Pointer[delegation]

type delegation struct {
	key   Key
	renew func()
}

// Delegate leaves the ties of this process's later requests to a deputy: another process, which looks after work
// that outlives this one. The deputy needs the result for [Config].Deputy. The function renew must make
// the deputy call [Manager.Renew], and must not block.
//
// The deputy's ties stay partial, so their close frees no lock. It shows that the host lives, and that nothing
// would pause the work any more: see [Abandoned].
func Delegate(renew func()) (s Secret) {
	rand.Read(s[:])
	deputy.Store(&delegation{s.Key(), renew})
	return s
}

// Delegated replaces [Manager.Begin] after [Delegate]. Before that call, it returns nil.
func Delegated() *Use {
	d := deputy.Load()
	if d == nil {
		return nil
	}
	u := new(Use)
	rand.Read(u.ID[:])
	copy(u.ID[:], d.key[:])
	return u
}

// RenewDelegated replaces [Manager.Renew] after [Delegate]. Before that call, it does nothing.
func RenewDelegated() {
	if d := deputy.Load(); d != nil {
		d.renew()
	}
}
