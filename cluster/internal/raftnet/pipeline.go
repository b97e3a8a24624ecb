package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, addr raft.ServerAddress) (raft.AppendPipeline, error) {
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, t.target(id, addr))
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(t.ctx, func() { _ = p.Close() })
	return &pipeline{AppendPipeline: p, stop: stop}, nil
}

// pipeline wraps one of Raft's pipelines so that it cannot hang for ever. Raft sends requests
// in one goroutine, the sender, and reads the answers in another. The reader ends when a
// follower rejects a request or has a newer term. The sender may not notice this at once, and
// send more requests. The sender then blocks in AppendEntries until an earlier answer is read,
// which never happens. Without this wrapper, the leader would send no more entries to that
// follower, and could not shut down.
type pipeline struct {
	raft.AppendPipeline
	stop func() bool // cancels the automatic Close that runs when the node stops
}

// AppendEntries implements raft.AppendPipeline. The transport waits at most [Timeout] for each answer,
// and one call waits for at most two answers. So a call that takes twice Timeout shows that the pipeline
// is stuck. AppendEntries then closes the pipeline.
func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	stuck := time.AfterFunc(2*Timeout, func() { _ = p.Close() })
	defer stuck.Stop()
	return p.AppendPipeline.AppendEntries(req, resp)
}

// Close implements raft.AppendPipeline.
func (p *pipeline) Close() error {
	p.stop()
	return p.AppendPipeline.Close()
}
