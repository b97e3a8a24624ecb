// Package loadgen generates the load of lockbench, and of the comparison with other products in bench.
// It defines what a pair and a handoff are, and how their times are summarized. The programs differ
// only in the clients that they pass in.
package loadgen

import "context"

// Locker is a client with one lock.
type Locker interface {
	Lock(context.Context) error
	Unlock(context.Context) error
}

// interruptWith makes the end of ctx interrupt l, if l is built on a [Conn]. Other clients watch the
// context of each call themselves.
func interruptWith(ctx context.Context, l Locker) (stop func() bool) {
	return context.AfterFunc(ctx, func() {
		if c, ok := l.(interface{ interrupt() }); ok {
			c.interrupt()
		}
	})
}
