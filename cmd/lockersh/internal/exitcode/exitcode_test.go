package exitcode

import (
	"errors"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// The first LOCK is granted, but its answer is lost, and the hold is broken before the second one.
func TestGrantThatEndsUnheardIsALossOnlyForLockersh(t *testing.T) {
	table := fsm.New()
	ask := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Extras: schema.Extras{Notice: 1000}}
	var refusal schema.Result
	for _, c := range []schema.Command{schema.UseFormat{Format: schema.LatestFormat}, ask, schema.Break{Locks: ask.Locks, By: "root"}, ask} {
		refusal = table.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}}).Results[0]
	}
	var asked atomic.Bool
	server := shtest.FakeServer(t, func(q transport.Request) []byte {
		if q.Verb != transport.VerbLock {
			return transport.Status{Owner: q.User, Locks: q.Locks}.Append(nil, 2)
		}
		isRepeat := asked.Swap(true)
		if !isRepeat {
			return nil
		}
		return transport.Status{EndingCause: refusal.Ending.Cause.String(), Fault: &transport.Fault{Word: transport.WordRefused, Text: refusal.Reason}}.Append(nil, 2)
	})
	l, err := locker.New(locker.Options{Hosts: []string{server}, Locks: ask.Locks})
	if err != nil {
		t.Fatal(err)
	}
	err = l.Lock(t.Context())
	if !errors.Is(err, locker.ErrRefused) || errors.Is(err, locker.ErrLost) || Of(err) != Lost {
		t.Errorf("got %v, with the status %d; want a refusal with the status %d", err, Of(err), Lost)
	}
}
