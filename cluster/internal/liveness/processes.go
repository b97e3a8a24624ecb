package liveness

import (
	"errors"
	"time"

	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/pidprobe"
)

// Processes is all that a node asks about the processes of its host. [OpenKernel] returns the real one, and a
// simulated host embeds [PIDsOnly]. All methods but Locate and FindHolder are quick. A death is reported once, from any goroutine.
type Processes interface {
	// Identify adds the start time to a process that is known by its pid alone. If no process
	// has that pid, the error is pidprobe.ErrDead.
	Identify(p pidprobe.Process) (pidprobe.Process, error)
	Watch(p pidprobe.Process) error
	Unwatch(p pidprobe.Process)
	Close() error

	// Linger allows Unwatch to keep its latest watch. The caller must then ignore the death of an unwatched process.
	Linger()
	// Doubt is like [pidprobe.Watcher.Doubt].
	Doubt(p pidprobe.Process) error
	// YoungerThan is like [pidprobe.Watcher.YoungerThan].
	YoungerThan(p pidprobe.Process, d time.Duration) bool

	// KnowsNamespaces reports whether Locate works. The node can then also watch processes in containers.
	KnowsNamespaces() bool
	// Locate is like [pidprobe.Locate].
	Locate(p pidprobe.Process, namespace string) (pidprobe.Process, error)

	// KnowsChildren reports whether package family sees these processes.
	KnowsChildren() bool
	// FindHolder is like [family.Find].
	FindHolder(p pidprobe.Process) *family.Holder

	// WatchExit and WatchStatus return nil if the host does not tell how its processes end.
	WatchExit(p pidprobe.Process) Exit
	WatchStatus(p pidprobe.Process) ExitStatus
}

// PIDsOnly completes [Processes] for a host that tells only whether a process lives.
type PIDsOnly struct{}

// Linger implements Processes.
func (PIDsOnly) Linger() {}

// Doubt implements Processes.
func (PIDsOnly) Doubt(pidprobe.Process) error { return nil }

// YoungerThan implements Processes.
func (PIDsOnly) YoungerThan(pidprobe.Process, time.Duration) bool { return false }

// KnowsNamespaces implements Processes.
func (PIDsOnly) KnowsNamespaces() bool { return false }

// Locate implements Processes.
func (PIDsOnly) Locate(p pidprobe.Process, _ string) (pidprobe.Process, error) {
	return p, errors.ErrUnsupported
}

// KnowsChildren implements Processes.
func (PIDsOnly) KnowsChildren() bool { return false }

// FindHolder implements Processes.
func (PIDsOnly) FindHolder(pidprobe.Process) *family.Holder { return nil }

// WatchExit implements Processes.
func (PIDsOnly) WatchExit(pidprobe.Process) Exit { return nil }

// WatchStatus implements Processes.
func (PIDsOnly) WatchStatus(pidprobe.Process) ExitStatus { return nil }
