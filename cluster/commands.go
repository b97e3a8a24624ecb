package cluster

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

// commandWait bounds the wait for another node's answer about commands. Older releases give none.
const commandWait = 300 * time.Millisecond

// Commands returns the command lines of processes, or "" for those that are not known. The table
// does not have them, so a server asks the nodes on their hosts. An agent knows only its own host.
func (n *Node) Commands(ctx context.Context, list []fsm.Process) []string {
	lines := n.ownCommands(list)
	hosts := make(map[*peer][]int)
	n.peers.mu.Lock()
	for i, q := range list {
		watchers := n.peers.byPlace[liveness.KeyOf(q)]
		if at := slices.IndexFunc(watchers, func(p *peer) bool { return p.hello.Place.Counts(q) }); at >= 0 && lines[i] == "" {
			hosts[watchers[at]] = append(hosts[watchers[at]], i)
		}
	}
	n.peers.mu.Unlock()
	var asked sync.WaitGroup
	for p, indexes := range hosts {
		asked.Go(func() {
			var query []fsm.Process
			for _, i := range indexes {
				query = append(query, list[i])
			}
			var got []string
			if b, _ := p.query(ctx, peerwire.FrameCommandQuery, query, commandWait); json.Unmarshal(b, &got) == nil && len(got) == len(query) {
				for k, i := range indexes {
					lines[i] = got[k]
				}
			}
		})
	}
	asked.Wait()
	return lines
}

// ownCommands returns the command lines of the processes on this host. The kernel makes the read
// of a command line wait while the memory of its process is locked, possibly for ever. So the
// reads have a goroutine that nothing waits for, and there is only one such goroutine at a time.
func (n *Node) ownCommands(list []fsm.Process) []string {
	timeout := time.NewTimer(commandWait / 2)
	defer timeout.Stop()
	select {
	case n.readsCommands <- struct{}{}:
		read := make(chan []string, 1)
		go func() { read <- n.liveness.Place().Commands(list); <-n.readsCommands }()
		select {
		case lines := <-read:
			return lines
		case <-timeout.C:
		}
	case <-timeout.C:
	}
	return make([]string, len(list))
}
