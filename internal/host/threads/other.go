//go:build !linux

package threads

import (
	"errors"
	"time"
)

// SetTimerSlack fails, because only Linux has a timer slack for each thread.
func SetTimerSlack(time.Duration) error { return errors.ErrUnsupported }

// Room is always true, because only Linux counts threads as processes.
func Room(int) bool { return true }
