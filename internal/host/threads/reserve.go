// Package threads keeps a program alive when its user reaches the limit of processes.
//
// Threads count for ulimit -u and for a cgroup's pids.max, and the Go runtime ends the program if it
// cannot start one. But it never ends an idle thread. So a program that has started enough threads
// early needs no further one.
package threads

import (
	"runtime"
	"sync"
)

// ExitStatus is the status of a program that ends because it gets no thread: EX_OSERR of sysexits(3).
const ExitStatus = 71

// Reserve starts threads until n are idle. With one processor (see [Limit]), a program needs a
// thread for each goroutine that is in a system call, and one for the network poller.
//
// A change to or from a goroutine that is locked to its thread needs an idle thread too. On a busy host,
// the thread of the previous change may still wait for a processor, and is not idle until then. So a
// quick series of such changes uses up any reserve, and a program must avoid it.
func Reserve(n int) {
	var locked, ended sync.WaitGroup
	locked.Add(n)
	for range n {
		ended.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			locked.Done()
			locked.Wait()
		})
	}
	ended.Wait()
}
