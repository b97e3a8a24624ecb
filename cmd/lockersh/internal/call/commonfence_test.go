package call

import (
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/transport"
)

func TestStepInsideAGuestDoesNotRunWithADoubtfulFence(t *testing.T) {
	var released atomic.Bool
	server := shtest.FakeServer(t, func(q transport.Request) []byte {
		switch q.Verb {
		case transport.VerbFeatures:
			return transport.AppendFeatures(nil)
		case transport.VerbWhy:
			return transport.Status{Fault: &transport.Fault{Word: transport.WordRefused, Text: "no"}}.Append(nil, 2)
		case transport.VerbLock:
			return shtest.Granted(q)
		case transport.VerbUnlock:
			released.Store(true)
		}
		return transport.Status{Owner: q.User, Locks: q.Locks}.Append(nil, 2)
	})
	guest := nested.Hold{Outer: transport.Outer{Fence: 5, ID: [16]byte{1}}, PID: os.Getpid(), Mode: nested.Mixed, Owner: "ann", Common: 4}
	cmd := exec.Command("lockersh", "--path", server, "--connect-tries", "1", "--lock", "x", "true")
	cmd.Env = append(os.Environ(), nested.Variable+"="+strings.Join(guest.Words(), " "))
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != exitcode.Unavailable || !strings.Contains(string(out), "has not started") || !released.Load() {
		t.Errorf("got %q, %v, released: %v; want a refusal and a release", out, err, released.Load())
	}
}
