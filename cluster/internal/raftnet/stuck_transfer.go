package raftnet

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// transferPoll is the time between two checks whether Raft has finished a transfer.
	transferPoll = 5 * time.Millisecond

	// transferEnds bounds the wait for the end of a transfer. The last step of a transfer is a
	// TimeoutNow request. One attempt to send it can take Timeout to connect and Timeout for the
	// answer.
	transferEnds = 3 * ioTimeout
)

// ErrTransferStuck means that Raft refuses all entries until the server is started again.
var ErrTransferStuck = errors.New("cannot lead: an earlier transfer of leadership is stuck in Raft (start this server again)")

// BeginTerm commits the first entry of a new leader, and waits until it is applied. The
// parameter barrier is Raft.Barrier.
//
// Raft refuses entries during a transfer of leadership, even if the transfer began in an earlier term.
// Such a transfer usually ends soon. But Raft.leadershipTransfer can wait for ever for a goroutine that
// exited when the earlier term ended (https://github.com/hashicorp/raft/issues/696). The leader would then
// refuse every entry but keep sending heartbeats, so no other server would take over. BeginTerm returns
// ErrTransferStuck if the transfer lasts longer than transferEnds.
func BeginTerm(ctx context.Context, barrier func(time.Duration) raft.Future) error {
	for range transferEnds / transferPoll { // count rounds, so that time spent stopped (SIGSTOP) is ignored
		if err := barrier(0).Error(); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(transferPoll):
		}
	}
	return ErrTransferStuck
}
