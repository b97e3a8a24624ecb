package tie

import (
	"crypto/rand"
	"sync/atomic"
)

// deputy is set by Delegate.
var deputy atomic.Pointer[Key]

// Delegate leaves the ties of this process's later requests to a deputy: another process, which looks after work
// that outlives this one. The deputy needs the result for [Config].Deputy.
//
// The deputy's ties stay partial, so their close frees no lock. It shows that the host lives, and that nothing
// would pause the work any more: see [Abandoned].
func Delegate() (s Secret) {
	rand.Read(s[:])
	deputy.Store(new(s.Key()))
	return s
}

// Delegated replaces [Keeper.Begin] after [Delegate]. Before that call, it returns nil.
func Delegated() *Use {
	key := deputy.Load()
	if key == nil {
		return nil
	}
	u := new(Use)
	rand.Read(u.ID[:])
	copy(u.ID[:], key[:])
	return u
}
