package clientport

import (
	"context"
	"fmt"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

// lateAnswers is a node whose answer to the first attempt of the user "first" waits for a channel. Like a
// real node, it undoes the request if ctx ends meanwhile.
type lateAnswers struct {
	*nodetest.Node
	answer chan struct{}
}

func (n lateAnswers) Acquire(ctx context.Context, a schema.Acquire, notify func(schema.Event)) (Claim, schema.Result, error) {
	claim, res, err := n.Node.Acquire(ctx, a, notify)
	if a.Owner != "first" || a.Turn != 1 {
		return claim, res, err
	}
	select {
	case <-n.answer:
	case <-ctx.Done():
		claim.Cancel()
		err = ctx.Err()
	}
	return claim, res, err
}

// closedBeforeTheAnswer is afterClosing for a LOCK without an answer, on a connection and on a stream.
func closedBeforeTheAnswer(t *testing.T, name string, f func(q queue, answer func())) {
	for _, carried := range []bool{false, true} {
		t.Run(fmt.Sprint(name, ", on a stream: ", carried), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := queue{t, nodetest.New(t), pipenet.New()}
				q.node.LockAs(t, "X", "a")
				ln, err := q.net.Listen("server:1")
				nodetest.Must(t, err)
				node := lateAnswers{q.node, make(chan struct{})}
				s := Start(node, []net.Listener{ln}, Config{Logger: hclog.NewNullLogger()})
				defer s.Close()
				c, err := q.net.Dial(t.Context(), "first:1", "server:1")
				nodetest.Must(t, err)
				if carried {
					c = streamOver(t, c)
				}
				fmt.Fprintf(c, "proto 2\nuser first\nlocks a\nblock 1\nrequest %032x 1\nLOCK\n", 1)
				go io.Copy(io.Discard, c)
				synctest.Wait()
				s.mu.Lock()
				for ss := range s.sessions {
					_, isStream := ss.conn.(*streams.Stream)
					if !isStream {
						ss.conn.Close()
					}
				}
				s.mu.Unlock()
				q.ask("second", 2, 1)
				f(q, func() { close(node.answer); synctest.Wait() })
			})
		})
	}
}

func TestWaiterKeepsItsPlaceWheneverItsConnectionIsClosed(t *testing.T) {
	closedBeforeTheAnswer(t, "the cluster is slow", func(q queue, answer func()) {
		time.Sleep(3 * slowLock)
		answer()
		q.ask("first", 1, 2)
		q.release()
		q.wantHolder(time.Minute, "first")
	})
	closedBeforeTheAnswer(t, "the grant is on its way", func(q queue, answer func()) {
		q.release()
		answer()
		time.Sleep(maxProbe / 2)
		q.ask("first", 1, 2)
		q.wantHolder(time.Minute, "first")
	})
}

func TestClientThatGotNoAnswerAndStaysAwayBlocksNobody(t *testing.T) {
	closedBeforeTheAnswer(t, "the cluster is slow", func(q queue, _ func()) {
		q.release()
		q.wantHolder(slowLock+comebackTime+time.Second, "second")
	})
	closedBeforeTheAnswer(t, "the grant is on its way", func(q queue, answer func()) {
		q.release()
		answer()
		q.wantHolder(maxProbe+time.Second, "second")
	})
}
