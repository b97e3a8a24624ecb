package cluster

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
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
		here, there := net.Pipe()
		p := newPeer(srv, srv.peers, here)
		srv.answer(p, 1, 'x', nil)
		p.out.Close()
		go func() { p.out.Run(); here.Close() }()
		if b, err := io.ReadAll(there); err != nil || len(b) > 0 == stops {
			t.Errorf("the node stops: %v; got the answer %q, %v", stops, b, err)
		}
	}
}
