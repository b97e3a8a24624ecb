//go:build darwin || freebsd

package job

import (
	"syscall"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

// treeOf lists our descendants. These systems have no shepherd, so the root is always this process.
func treeOf(int, *jobtree.Progress) (tree []jobtree.Process) {
	for _, p := range descendants() {
		tree = append(tree, jobtree.Process{PID: p.pid, Session: sessionOf(p.pid), Start: p.start, Barred: p.unsure || probe(p.pid) == syscall.EPERM})
	}
	return tree
}

func processFor(p jobtree.Process) process {
	return process{pid: p.PID, start: p.Start, unsure: p.Barred}
}

func stateOf(p jobtree.Process) jobtree.State {
	if hasEnded(p.PID) {
		return jobtree.Gone
	}
	return jobtree.Running
}

// Without a deadline, nothing is ever paused.
type tracer struct{}

func newTracer() *tracer                   { return nil }
func (*tracer) onThread(f func())          { f() }
func (*tracer) seize(jobtree.Process) bool { return false }
func (*tracer) release() bool              { return true }
func awaitStop(jobtree.Process)            {}

// Podman runs its containers in a virtual machine here.
func podmanRoleOf(int) podmanRole { return podmanRole{} }
func isAttached(int) bool         { return false }

func (*driver) stopContainer(int, syscall.Signal) {}
func (*driver) retireContainer(int)               {}

func adopted(int) []int { return children() }

// The lists of processes do not tell sudo from other programs here.
func relaysAmong([]descendant) []int { return nil }
func relaysOf([]process) []int       { return nil }

func (k *descendantFinder) signalApart(s syscall.Signal, _ func(relay int) syscall.Signal) int {
	return k.signal(s)
}
