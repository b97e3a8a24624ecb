package raftnet

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// Consumer implements raft.Transport. All requests reach Raft through this channel, even heartbeats
// (see [Transport.SetHeartbeatHandler]). So only Raft's main loop changes Raft's state.
func (t *Transport) Consumer() <-chan raft.RPC { return t.requests }

// Serve passes the requests of other servers to r, until the transport is closed or the log
// fails. The parameter log is the log of r.
func (t *Transport) Serve(r *raft.Raft, log raft.LogStore) error {
	t.raft.Store(r)
	t.answerHeartbeats(r)
	snapshot, err := restored(r)
	if err == nil {
		err = snapshot.dropConflict(log) // the server may have stopped just after it got the snapshot
	}
	for err == nil {
		select {
		case <-t.layer.ctx.Done():
			return nil
		case rpc := <-t.NetworkTransport.Consumer():
			switch req := rpc.Command.(type) {
			case *raft.InstallSnapshotRequest:
				if t.install(rpc) {
					snapshot = installed{req.LastLogIndex, req.LastLogTerm}
					err = snapshot.dropConflict(log)
				}
				continue
			case *raft.AppendEntriesRequest:
				snapshot.skipCheck(req)
			}
			t.deliver(rpc)
		}
	}
	return fmt.Errorf("compare the log with the snapshot: %w", err)
}

func (t *Transport) deliver(rpc raft.RPC) {
	disk, requests := t.diskWorks(), t.requests
	if disk.Err() != nil {
		requests = nil
	}
	select {
	case requests <- rpc:
	case <-disk.Done():
		rpc.Respond(nil, errDiskHangs)
	case <-t.layer.ctx.Done():
	}
}

// install passes a snapshot to Raft, and Raft's answer to the leader. It reports whether Raft has
// installed the snapshot.
func (t *Transport) install(rpc raft.RPC) bool {
	answer := make(chan raft.RPCResponse, 1)
	t.deliver(raft.RPC{Command: rpc.Command, Reader: rpc.Reader, RespChan: answer})
	select {
	case <-t.layer.ctx.Done():
		return false
	case a := <-answer:
		resp, ok := a.Response.(*raft.InstallSnapshotResponse)
		ok = ok && resp.Success
		rpc.Respond(a.Response, a.Error)
		return ok
	}
}
