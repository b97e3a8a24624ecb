//go:build darwin || freebsd

package job

import (
	"syscall"

	"github.com/lockerd/lockerd/internal/holding/herd"
)

// treeOf lists our descendants. These systems have no shepherd, so the root is always this process.
func treeOf(int, *herd.Progress) (tree []herd.Process) {
	for _, p := range descendants() {
		tree = append(tree, herd.Process{PID: p.pid, Session: sessionOf(p.pid), Start: p.start, Barred: p.unsure || probe(p.pid) == syscall.EPERM})
	}
	return tree
}

func processFor(p herd.Process) process { return process{pid: p.PID, start: p.Start, unsure: p.Barred} }

func stateOf(p herd.Process) herd.State {
	if hasEnded(p.PID) {
		return herd.Gone
	}
	return herd.Running
}

// Without a deadline, nothing is ever paused.
type tracer struct{}

func newTracer() *tracer                { return nil }
func (*tracer) onThread(f func())       { f() }
func (*tracer) seize(herd.Process) bool { return false }
func (*tracer) release() bool           { return true }
func awaitStop(herd.Process)            {}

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
