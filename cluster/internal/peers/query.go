package peers

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// AskAnchored asks an agent which of the fences have an anchor there. It works like
// uplink.Link.AskAnchored, but uses the connection that the agent has opened to this server.
func (p *Peer) AskAnchored(ctx context.Context, fences []schema.Fence) []schema.Fence {
	b, err := p.Query(ctx, peerwire.FrameAnchorQuery, fences, peerwire.NeighbourWait)
	if errors.Is(err, peerwire.ErrLinkDown) {
		return nil
	}
	list, err := peerwire.Decoded[[]schema.Fence](b, err)
	if err != nil {
		return fences
	}
	return list
}

// AskCommands fills in the empty lines. It asks a connected node on the host of each process in list.
func (ps *Set) AskCommands(ctx context.Context, list []schema.Process, lines []string, wait time.Duration) {
	hosts := make(map[*Peer][]int)
	ps.mu.Lock()
	for i, q := range list {
		watchers := ps.byPlace[liveness.KeyOf(q)]
		if at := slices.IndexFunc(watchers, func(p *Peer) bool { return p.Hello.Place.Counts(q) }); at >= 0 && lines[i] == "" {
			hosts[watchers[at]] = append(hosts[watchers[at]], i)
		}
	}
	ps.mu.Unlock()
	var asked sync.WaitGroup
	for p, indexes := range hosts {
		asked.Go(func() {
			var query []schema.Process
			for _, i := range indexes {
				query = append(query, list[i])
			}
			var got []string
			if b, _ := p.Query(ctx, peerwire.FrameCommandQuery, query, wait); json.Unmarshal(b, &got) == nil && len(got) == len(query) {
				for k, i := range indexes {
					lines[i] = got[k]
				}
			}
		})
	}
	asked.Wait()
}

// Query sends a question from this server to the other node, over the connection that the other node
// has opened. It is the reverse of uplink.Link.Ask. If that connection ends first, the error is peerwire.ErrLinkDown.
func (p *Peer) Query(ctx context.Context, kind byte, question any, wait time.Duration) ([]byte, error) {
	answer := make(chan []byte, 1)
	p.mu.Lock()
	p.lastID++
	id := p.lastID
	p.queries[id] = answer
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.queries, id)
	}()
	p.out.Send(kind, append(binary.AppendUvarint(nil, id), peerwire.MustJSON(question)...))
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	select {
	case b := <-answer:
		return b, nil
	case <-p.gone:
		return nil, peerwire.ErrLinkDown
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// handleQueryReply passes the answer to the call of Query that waits for it.
func (p *Peer) handleQueryReply(b []byte) error {
	id, b, err := peerwire.Uvarint(b)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if answer := p.queries[id]; answer != nil {
		delete(p.queries, id)
		answer <- bytes.Clone(b)
	}
	return nil
}
