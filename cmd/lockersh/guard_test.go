package main

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
)

// The guard's kill must give the status of a lost lock, whichever effect lockersh sees first.
func TestStatusAfterTheGuardsDeadline(t *testing.T) {
	for name, c := range map[string]struct {
		guard *guard
		lost  bool
	}{
		"no lease":                {nil, false},
		"no deadline yet":         {&guard{}, false},
		"before the deadline":     {&guard{until: client.Clock() + time.Hour}, false},
		"the deadline has passed": {&guard{until: 1}, true},
	} {
		h := &lockedCommand{settings: &settings{}, guard: c.guard, guardGone: true}
		if c.lost {
			h.guard.extend(client.Clock() + time.Hour) // a renewal that comes too late
		}
		for _, start := range []struct {
			code   int
			err    error
			effect bool // of the guard's kill
		}{
			{exitInternal, syscall.EPIPE, true},
			{job.StartCode(job.ErrGateEnded), job.ErrGateEnded, true},
			{0, signalled(syscall.SIGKILL), true},
			{0, signalled(syscall.SIGTERM), false},
			{exitUnavailable, client.ErrNoServer, false},
		} {
			want := start.code
			if c.lost && start.effect {
				want = exitLost
			}
			if code, err := h.explainStart(start.code, start.err); code != want || errors.Is(err, start.err) == (want == exitLost) {
				t.Errorf("%s, %v: got status %d and %q, want status %d", name, start.err, code, err, want)
			}
		}
		if got := h.explainExit(job.Exit{Code: 137, Signaled: true}); got.Lost != c.lost {
			t.Errorf("%s, a killed command: got lost=%v, want %v", name, got.Lost, c.lost)
		}
		if h.explainExit(job.Exit{Code: 137}).Lost {
			t.Errorf("%s: a command that exited by itself counts as lost", name)
		}
	}
}
