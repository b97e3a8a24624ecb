package cluster

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// silentLeader is a route that records commands, and never answers.
type silentLeader struct{ got []fsm.Command }

func (l *silentLeader) Send(p fsm.Proposal) { l.got = append(l.got, p.Command) }

// TestFailedBreakIsNotSentLater abandons a Break that the leader does not answer. The next leader
// must not get that Break, because the lock may have another holder by then.
func TestFailedBreakIsNotSentLater(t *testing.T) {
	n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Minute})
	n.pending.Answer(fsm.Ask{}, fsm.Result{Node: 7}) // the node has joined
	var first, next silentLeader
	n.pending.SetRoute(&first)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	command := fsm.Break{Locks: []string{"a"}, By: "amy"}
	if _, err := n.Submit(ctx, command); err == nil {
		t.Fatal("no error, although nobody answered")
	}
	if want := []fsm.Command{command}; !reflect.DeepEqual(first.got, want) {
		t.Errorf("the first leader got %+v, want %+v", first.got, want)
	}
	n.pending.SetRoute(&next)
	if len(next.got) > 0 {
		t.Errorf("the next leader got %+v", next.got)
	}
}
