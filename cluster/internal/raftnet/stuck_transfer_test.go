package raftnet

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

type answer struct{ err error }

func (a answer) Error() error { return a.err }

func TestBeginTermAfterATransfer(t *testing.T) {
	for _, c := range []struct {
		name           string
		transfer, term time.Duration // how long each lasts
		then, want     error
	}{
		{"no transfer", 0, time.Hour, nil, nil},
		{"a slow transfer", 2 * ioTimeout, time.Hour, nil, nil},
		{"leadership is lost", time.Second, time.Hour, raft.ErrNotLeader, raft.ErrNotLeader},
		{"the term ends first", time.Hour, time.Second, nil, context.DeadlineExceeded},
		{"a stuck transfer", time.Hour, time.Minute, nil, ErrTransferStuck},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), c.term)
			defer cancel()
			began := time.Now()
			err := BeginTerm(ctx, func(time.Duration) raft.Future {
				if time.Since(began) < c.transfer {
					return answer{raft.ErrLeadershipTransferInProgress}
				}
				return answer{c.then}
			})
			if !errors.Is(err, c.want) {
				t.Errorf("%s: got %v, want %v", c.name, err, c.want)
			}
		})
	}
}
