package process

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

// A pod has a network of its own, so it cannot reach the agent that watches it.
func TestForInAContainerNeedsOnlyAWatcher(t *testing.T) {
	testenv.NeedRoot(t, "it needs a pid namespace")
	agent := transport.Watcher{Instance: "agent", Network: "unix", Addr: filepath.Join(t.TempDir(), "missing")}
	for watchers, want := range map[string]int{string(transport.AppendWatcher(nil, agent)): 0, "": exitcode.Unavailable} {
		server := shtest.FakeServer(t, func(q transport.Request) []byte {
			switch q.Verb {
			case transport.VerbAnchor:
				return transport.Status{Fault: &transport.Fault{Word: transport.WordElsewhere}}.Append([]byte(watchers), 2)
			case transport.VerbFeatures:
				return transport.AppendFeatures(nil)
			case transport.VerbWhy:
				return []byte("why {}\n\n")
			}
			return shtest.Granted(q)
		})
		cmd := exec.Command("unshare", "-pf", "--mount-proc", "sh", "-c", `lockersh --path "$0" --connect-tries 1 --lock x --for $$; exit`, server)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != want {
			t.Errorf("with the watchers %q: got %v, want status %d; output: %s", watchers, err, want, out)
		}
	}
}
