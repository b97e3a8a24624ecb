//go:build darwin || freebsd

package pidfd

import (
	"context"
	"syscall"
	"time"
)

// An Exit learns how a process ends that is not our child. Only Linux tells that.
type Exit struct{}

// WatchExit returns nil.
func WatchExit(int) *Exit { return nil }

// Status knows nothing.
func (*Exit) Status(time.Duration) (status int, known bool) { return 0, false }

// WaitStatus knows nothing.
func (*Exit) WaitStatus(time.Duration) (status syscall.WaitStatus, known bool) { return 0, false }

// Await returns at once.
func (*Exit) Await(context.Context) (ended bool) { return false }

// AwaitExiting returns at once.
func (*Exit) AwaitExiting(_, _ time.Duration) {}

// Close does nothing.
func (*Exit) Close() {}
