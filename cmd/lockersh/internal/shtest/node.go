package shtest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestTimeout is how long a script waits for one event before it fails.
const TestTimeout = time.Minute

// ScriptTools precede each script. The variables A and B name two locks of that script alone.
const ScriptTools = `
take() { lockersh --lock $A --for $$ "$@"; }
drop() { lockersh --lock $A --release "$@"; }
holds() { lockersh --locklist | grep -c "^${1:-$A} "; }
queued() { lockersh --locklist --json | sed -n '/"waiters": \[/,$p' | grep -q "\"$A\""; }
await() { until "$@"; do sleep 0.05; done; }
`

// StartNode starts a lockerd. It returns a function that prepares a script to run against that node.
func StartNode(t *testing.T, options ...string) func(t *testing.T, shell, script string) *exec.Cmd {
	dir := t.TempDir()
	socket := filepath.Join(dir, "s")
	server := exec.Command(filepath.Join(testenv.Programs(t, "lockerd"), "lockerd"), "--path", socket, "--data-dir", filepath.Join(dir, "data"),
		"--peer", "127.0.0.1:0", "--gossip", "off", "--http", "off", "--admin", "off", "--pidstat-port", "0")
	server.Args = append(server.Args, options...)
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	})
	if out, err := exec.Command("lockersh", "--path", socket, "--connect-tries", "1000", "--connect-delay", "0.05", "--lock", "probe", "true").CombinedOutput(); err != nil {
		t.Fatalf("the node does not serve: %v\n%s", err, out)
	}
	return func(t *testing.T, shell, script string) *exec.Cmd {
		ctx, cancel := context.WithTimeout(t.Context(), TestTimeout)
		t.Cleanup(cancel)
		cmd := exec.CommandContext(ctx, shell, "-c", ScriptTools+script+"\n:")
		cmd.Dir, cmd.WaitDelay = t.TempDir(), time.Second
		cmd.Env = append(os.Environ(), "IPCLOCKER_HOST="+socket, "A="+t.Name()+"/A", "B="+t.Name()+"/B", "SHELL=/bin/sh", "GORACE=atexit_sleep_ms=0")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		return cmd
	}
}
