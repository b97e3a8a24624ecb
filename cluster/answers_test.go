package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/peers"
)

// TestStoppingNodeDoesNotAnswer checks that a node sends no answer if it stops while it handles
// another node's question. If it answered with an error, the asking node would pass the error
// on to its client, although another node could answer. Without an answer, the asking node
// tries the next leader when the connection ends.
func TestStoppingNodeDoesNotAnswer(t *testing.T) {
	for _, stops := range []bool{false, true} {
		srv := unopened(t, Config{NoLeaderGrace: time.Minute}).server
		srv.answers = map[byte]answerer{'x': func(context.Context, []byte) ([]byte, error) {
			if stops {
				srv.life.Stop(ErrClosed)
			}
			return nil, clientport.ErrClosed
		}}
		if b := srv.answer(new(peers.Peer), 1, 'x', nil); len(b) > 0 == stops {
			t.Errorf("the node stops: %v; got the answer %q", stops, b)
		}
	}
}
