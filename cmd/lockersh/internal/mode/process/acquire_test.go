package process

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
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
		"another host":    {refusal(transport.WordElsewhere), exitcode.Unavailable, 0},
		"hold is over":    {refusal(transport.WordLost), 0, 1},
		"connection lost": {nil, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			var anchors, locks atomic.Int64
			server := shtest.FakeServer(t, func(q transport.Request) []byte {
				switch q.Verb {
				case transport.VerbAnchor:
					if anchors.Add(1) == 1 {
						return tc.firstAnswer
					}
					return transport.AppendAnchored(nil, q.Fence)
				case transport.VerbFeatures:
					return transport.AppendFeatures(nil)
				case transport.VerbWhy:
					why := fmt.Appendf(nil, `{"holds":1,"holders":[{"locks":["x"],"owner":%q,"pid":%d,"fence":7}]}`, locker.DefaultUser(os.Getpid()), os.Getpid())
					return append(transport.AppendWhy(nil, why), '\n')
				case transport.VerbLock:
					locks.Add(1)
				}
				return shtest.Granted(q)
			})
			cmd := exec.Command("lockersh", "--path", server, "--connect-tries", "1", "--lock", "x", "--for", strconv.Itoa(os.Getpid()))
			out, err := cmd.CombinedOutput()
			if got := cmd.ProcessState.ExitCode(); got != tc.status || locks.Load() != tc.locks {
				t.Errorf("got status %d (%v) after %d LOCK requests, want %d after %d; output: %s", got, err, locks.Load(), tc.status, tc.locks, out)
			}
		})
	}
}

// Whichever step gets no answer, the deadline of the try ends it. The call gives back only a grant that it has
// got, because a parallel call may have taken the lock for the same process.
func TestTryForAProcessUndoesOnlyItsOwnGrantAtItsDeadline(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, tc := range map[string]struct {
		silentAt transport.Verb
		want     string
	}{
		"first question": {transport.VerbWhy, "no answer in time"},
		"request":        {transport.VerbLock, "no answer in time"},
		"anchor":         {transport.VerbAnchor, "check whether lockerd on this host hangs"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var held, asked atomic.Bool
			server := shtest.FakeServer(t, func(q transport.Request) []byte {
				if q.Verb == transport.VerbLock {
					held.Store(true)
				}
				switch q.Verb {
				case tc.silentAt:
					again := asked.Swap(true)
					if again {
						t.Error("lockersh has outlasted the timeout of one answer, and asks again")
					}
					<-t.Context().Done()
					return nil
				case transport.VerbFeatures:
					return transport.AppendFeatures(nil)
				case transport.VerbWhy:
					return append(transport.AppendWhy(nil, []byte("{}")), '\n')
				case transport.VerbHolds:
					hold := fmt.Appendf(nil, `{"locks":["x"],"owner":%q,"pid":%d,"fence":7}`, locker.DefaultUser(os.Getpid()), os.Getpid())
					return append(transport.AppendHold(nil, hold), '\n')
				case transport.VerbUnlock:
					held.Store(false)
					return transport.Status{}.Append(nil, 2)
				}
				return shtest.Granted(q)
			})
			cmd := exec.Command("lockersh", "--path", server, "--try", "--lock", "x", "--for", strconv.Itoa(os.Getpid()))
			out, _ := cmd.CombinedOutput() // the status shows the error
			stays := tc.silentAt == transport.VerbLock
			if got := cmd.ProcessState.ExitCode(); got != exitcode.Unavailable || held.Load() != stays || !strings.Contains(string(out), tc.want) {
				t.Errorf("got status %d, a hold: %v, and %q; want %d, %v, and %q", got, held.Load(), out, exitcode.Unavailable, stays, tc.want)
			}
		})
	}
}

func TestTryWaitsForTheNodeOnlyUntilItsDeadline(t *testing.T) {
	opt, err := options.Parse(strings.Fields("--lock x --try --for 1"), false)
	if err != nil {
		t.Fatal(err)
	}
	for name, ask := range map[string]func(context.Context) error{
		"is down": func(context.Context) error { return fmt.Errorf("%w, and %w", locker.ErrNodeDown, locker.ErrElsewhere) },
		"hangs": func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			tryEnd := time.Now().Add(3 * time.Second)
			err := (&processCall{Call: call.New(&opt, time.Now())}).awaitNode(nil, tryEnd, ask)
			text := unwatched(1, err).Error()
			if late := time.Since(tryEnd); err == nil || late > 0 || strings.Contains(text, "run lockerd") {
				t.Errorf("the node %s: got %q, %v after the deadline", name, text, late)
			}
		})
	}
}
