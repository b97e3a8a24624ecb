package cluster

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the tests of commands that are late, or whose outcome is unknown.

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

// TestSimulatedStaleRequestTakesNoLock sends a LOCK to a node that is cut off. The client then
// repeats the request at another node, and finishes there. When the first node is connected
// again, its old LOCK must not take the lock: nobody would release it.
func TestSimulatedStaleRequestTakesNoLock(t *testing.T) {
	const request = "request 0a0000000000000000000000000000ff"
	// Each function does what the client does at the other node. It returns the owner that
	// must have the lock at the end, or "".
	for name, elsewhere := range map[string]func(s *sim, c *lineClient) string{
		"still held": func(_ *sim, c *lineClient) string {
			c.send(request + " 2\nLOCK\n")
			c.granted(false)
			return "ann"
		},
		"released": func(_ *sim, c *lineClient) string {
			c.send(request + " 2\nLOCK\n")
			fence := c.granted(false)
			c.send("fence %d\n", fence)
			c.release("")
			return ""
		},
		"cancelled": func(_ *sim, c *lineClient) string {
			c.send(request + "\n")
			c.release("")
			return ""
		},
		"told busy": func(s *sim, c *lineClient) string {
			other := s.dial(s.t.Context(), c.node, "bob")
			other.send("LOCK\n")
			other.granted(false)
			c.send(request + " 2\nblock 0\nLOCK\n")
			c.want("owner bob", "locked 0", "", "")
			other.release("")
			other.conn.Close()
			return ""
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 0)
				s.serveClients()
				s.grow(3)
				defer s.close()
				leader, cutOff := s.leader(), s.follower()
				late := s.dial(t.Context(), cutOff.Name(), "ann")
				s.net.Isolate(cutOff.Name() + ":1")
				time.Sleep(time.Second)
				late.send(request + " 1\nLOCK\n")
				time.Sleep(time.Second)
				c := s.dial(t.Context(), leader.Name(), "ann")
				want := elsewhere(s, c)
				s.net.Heal()
				late.want("owner ", "locked 0", "error superseded the same client has sent a later request", "", "")
				late.end()
				time.Sleep(5 * time.Second)
				table, err := leader.Table(t.Context(), false)
				if err != nil {
					t.Fatal(err)
				}
				owner := ""
				for _, h := range table.Holds {
					owner += h.Owner
				}
				if owner != want || len(table.Waits) != 0 {
					t.Errorf("got owner %q and %d waiters, want %q and none", owner, len(table.Waits), want)
				}
				c.conn.Close()
			})
		})
	}
}

// TestSimulatedReleaseOfUnknownEffect isolates a node that waits for the answer to a release.
// The node stays isolated until the table has dropped its incarnation. When the node has joined
// again, it repeats the release, and may hear that nothing is held. It then cannot tell whether
// the first release ended the hold, or somebody else broke the lock. The node may confirm the
// release to a client only if the client certainly held the lock until the release.
func TestSimulatedReleaseOfUnknownEffect(t *testing.T) {
	tests := []struct {
		name    string
		arrives bool // the first request reaches the leader, and only its answer is lost
		broken  bool // another user breaks the lock
	}{
		{"it was released", true, false},
		{"it was broken before", false, true},
		{"it is still held", false, false},
	}
	for _, tt := range tests {
		for _, agent := range []bool{false, true} {
			t.Run(tt.name, func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					s := newSim(t, 3)
					defer s.close()
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					leader, n := s.leader(), s.follower()
					if agent {
						s.configure = simAgent
						n = s.start("agent")
					}
					_, held, err := n.Acquire(ctx, schema.Acquire{Owner: "ann", Locks: []string{"x"}}, func(schema.Event) {})
					if err != nil || held.Code != schema.Granted {
						t.Fatalf("got %+v, %v; want granted", held, err)
					}
					release := schema.Release{Fence: held.Fence}
					if tt.arrives {
						// Enqueue the first request directly at the leader. Give it the
						// sequence number that n.Submit will use below.
						state := n.pending.State()
						p := schema.Proposal{Ask: state.Next, Floor: state.Floor, Command: release}
						leader.router.leading.Load().Enqueue(p, func(schema.Result, error) {})
					}
					s.net.Isolate(n.Name() + ":1")
					type answer struct {
						res schema.Result
						err error
					}
					answered := make(chan answer, 1)
					go func() {
						res, err := n.Submit(ctx, release)
						answered <- answer{res, err}
					}()
					if tt.broken {
						if res, err := leader.Submit(ctx, schema.Break{Locks: []string{"x"}, Fence: held.Fence, By: "bob"}); err != nil || res.Code != schema.Done {
							t.Fatalf("got %+v, %v; want done", res, err)
						}
					}
					old := n.pending.Incarnation()
					for leader.knows(old) {
						time.Sleep(100 * time.Millisecond)
					}
					s.net.Heal()
					got := <-answered
					if n.pending.Incarnation() == old {
						t.Error("the node has not joined again")
					}
					switch sure := !tt.arrives && !tt.broken; {
					case sure && (got.err != nil || got.res.Code != schema.Done):
						t.Errorf("held until the release: got %+v, %v; want done", got.res, got.err)
					case !sure && !errors.Is(got.err, clientport.ErrUnsure):
						t.Errorf("got %v, %v; want %v", got.res.Code, got.err, clientport.ErrUnsure)
					}
				})
			})
		}
	}
}
