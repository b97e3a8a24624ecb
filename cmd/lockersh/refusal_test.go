package main

import (
	"context"
	"net"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
)

func TestSilentServerDoesNotHoldUpARefusal(t *testing.T) {
	t.Parallel()
	socket := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*call.FailureReportTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, linkLockersh(t), "--path", socket, "--lock", "db", "--job", "backup")
	out, _ := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != 64 || string(out) != "%Error: No command specified\n" {
		t.Errorf("got %v and %q, want status 64 and only the refusal", cmd.ProcessState, out)
	}
}
