package cluster

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// silentLeader is a route that records commands, and never answers.
type silentLeader struct{ got []schema.Command }

func (l *silentLeader) Send(p schema.Proposal) { l.got = append(l.got, p.Command) }

// TestFailedBreakIsNotSentLater abandons a Break that the leader does not answer. The next leader
// must not get that Break, because the lock may have another holder by then.
func TestFailedBreakIsNotSentLater(t *testing.T) {
	n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Minute})
	n.pending.Answer(schema.Ask{}, schema.Result{Node: 7}) // the node has joined
	var first, next silentLeader
	n.pending.SetRoute(&first)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	command := schema.Break{Locks: []string{"a"}, By: "amy"}
	if _, err := n.Submit(ctx, command); err == nil {
		t.Fatal("no error, although nobody answered")
	}
	if want := []schema.Command{command}; !reflect.DeepEqual(first.got, want) {
		t.Errorf("the first leader got %+v, want %+v", first.got, want)
	}
	n.pending.SetRoute(&next)
	if len(next.got) > 0 {
		t.Errorf("the next leader got %+v", next.got)
	}
}

// TestSentCommandFailsAfterAWholeGracePeriod loses the leader twice while a command waits for its answer.
func TestSentCommandFailsAfterAWholeGracePeriod(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const grace = time.Minute
		n := unopened(t, Config{Name: "n", NoLeaderGrace: grace})
		n.pending.Answer(schema.Ask{}, schema.Result{Node: 7})
		n.pending.SetRoute(new(silentLeader))
		time.AfterFunc(2*grace, func() { n.pending.SetRoute(nil) })
		time.AfterFunc(2*grace+grace/2, func() { n.pending.SetRoute(new(silentLeader)) })
		time.AfterFunc(4*grace, func() { n.pending.SetRoute(nil) })
		began := time.Now()
		_, err := n.Submit(t.Context(), schema.Release{Owner: "amy", Fence: 1})
		if took := time.Since(began); !errors.Is(err, errNoLeader) || took != 5*grace {
			t.Errorf("got %v after %v, want %v after %v", err, took, errNoLeader, 5*grace)
		}
	})
}

// The withdrawal of a waiter waits for the next leader, so its failure must do so too.
func TestFailureOutlastsALongTimeWithoutALeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Second})
		n.pending.Answer(schema.Ask{}, schema.Result{Node: 7})
		n.role = knownFormat{n.role}
		n.pending.SetRoute(new(silentLeader))
		n.pending.SetRoute(nil)
		time.Sleep(time.Minute)
		failure := schema.GiveUp{Owner: "amy", Locks: []string{"a"}}
		for _, c := range []schema.Command{failure, schema.Release{Owner: "amy", Fence: 1}} {
			_, err := n.Submit(t.Context(), c)
			if !errors.Is(err, errNoLeader) {
				t.Errorf("%T: got %v, want %v", c, err, errNoLeader)
			}
		}
		var next silentLeader
		n.pending.SetRoute(&next)
		if want := []schema.Command{failure}; !reflect.DeepEqual(next.got, want) {
			t.Errorf("the next leader got %+v, want %+v", next.got, want)
		}
	})
}

func TestLongOutageKeepsNoOutdatedNoteAndNoEndlessList(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := unopened(t, Config{Name: "n", NoLeaderGrace: time.Second})
		n.pending.Answer(schema.Ask{}, schema.Result{Node: 7})
		n.role = knownFormat{n.role}
		failure := schema.GiveUp{Owner: "amy", Locks: []string{"a"}}
		lost := failure
		lost.Call.Digest, lost.Lost = 1, true
		for _, c := range []schema.Command{lost, failure, lost} {
			n.Submit(t.Context(), c)
			time.Sleep(25 * time.Minute)
		}
		var next silentLeader
		n.pending.SetRoute(&next)
		lost.Call.Age = uint32((25 * time.Minute).Milliseconds())
		if want := []schema.Command{failure, lost}; !reflect.DeepEqual(next.got, want) {
			t.Errorf("the next leader got %+v, want %+v", next.got, want)
		}

		n.pending.SetRoute(nil)
		time.Sleep(time.Minute)
		const many = 40_000
		for range many {
			n.Submit(t.Context(), failure)
		}
		if s := n.pending.State(); len(s.Open)+s.Unnumbered >= many {
			t.Errorf("the node keeps all %d failures", many)
		}
	})
}

type knownFormat struct{ role }

func (knownFormat) format() uint64 { return schema.LatestFormat }
