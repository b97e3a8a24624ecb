package client

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// A Process is a pid on a host.
type Process struct {
	Host string // a name or an address
	PID  int32
}

// String returns HOST:PID.
func (p Process) String() string { return locker.Process(p).String() }

// ParseProcess reads [HOST:]PID. Without HOST, the process runs on defaultHost. An IPv6 address may
// have brackets.
func ParseProcess(text, defaultHost string) (Process, error) {
	p, err := locker.ParseProcess(text, defaultHost)
	return Process(p), err
}

// ProcessStatus is what is known about a process.
type ProcessStatus struct {
	Verdict pidprobe.Verdict
	Doubt   error // with pidprobe.Unknown: why nobody can answer, and what to do
}

// Processes asks the nodes of their hosts whether some processes are alive. It tries each server once.
// If that fails, or ctx ends, it returns the answers so far with the error. To wait, use a [Barrier].
func (c *Client) Processes(ctx context.Context, list ...Process) (map[Process]ProcessStatus, error) {
	answers := make(map[Process]ProcessStatus, len(list))
	for part := range slices.Chunk(list, transport.MaxWatches) {
		w := newProcessWatch(part, func(p Process, s ProcessStatus) { answers[p] = s })
		w.Once = true
		err := w.Try(ctx, c.group)
		if err != nil {
			return answers, err
		}
	}
	return answers, nil
}

func newProcessWatch(list []Process, tell func(Process, ProcessStatus)) *locker.ProcessWatch {
	return locker.NewProcessWatch(
		convert(list, func(p Process) locker.Process { return locker.Process(p) }),
		func(p locker.Process, s locker.ProcessStatus) { tell(Process(p), ProcessStatus(s)) },
	)
}
