package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/transport"
)

// If the process has the lock already, --for calls CheckAnchor before it repeats the request. Only
// ErrElsewhere may end lockersh at that point. The fake server fails the first ANCHOR.
func TestRepeatedForEndsEarlyOnlyOnAnotherHost(t *testing.T) {
	refusal := func(word string) []byte {
		return transport.Status{Fault: &transport.Fault{Word: word}}.Append(nil, 2)
	}
	for name, tc := range map[string]struct {
		firstAnswer []byte
		status      int
		locks       int64 // the number of LOCK requests
	}{
		"another host":    {refusal(transport.WordElsewhere), exitUnavailable, 0},
		"hold is over":    {refusal(transport.WordLost), 0, 1},
		"connection lost": {nil, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			var anchors, locks atomic.Int64
			server := fakeServer(t, func(q transport.Request) []byte {
				switch q.Verb {
				case transport.VerbAnchor:
					if anchors.Add(1) == 1 {
						return tc.firstAnswer
					}
					return transport.AppendAnchored(nil, q.Fence)
				case transport.VerbFeatures:
					return transport.AppendFeatures(nil)
				case transport.VerbWhy:
					why := fmt.Appendf(nil, `{"holds":1,"holders":[{"locks":["x"],"owner":%q,"pid":%d,"fence":7}]}`, client.DefaultUser(os.Getpid()), os.Getpid())
					return append(transport.AppendWhy(nil, why), '\n')
				case transport.VerbLock:
					locks.Add(1)
				}
				return granted(q)
			})
			// TestMain has put this test binary into PATH under the name lockersh.
			cmd := exec.Command("lockersh", "--path", server, "--connect-tries", "1", "--lock", "x", "--for", strconv.Itoa(os.Getpid()))
			out, err := cmd.CombinedOutput()
			if got := cmd.ProcessState.ExitCode(); got != tc.status || locks.Load() != tc.locks {
				t.Errorf("got status %d (%v) after %d LOCK requests, want %d after %d; output: %s", got, err, locks.Load(), tc.status, tc.locks, out)
			}
		})
	}
}
