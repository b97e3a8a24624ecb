package job

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func init() {
	if len(os.Args) > 2 && os.Args[1] == "ignore-children" {
		err := runIgnoringChildren(os.Args[2:])
		if err != nil {
			fmt.Println(err)
		}
		os.Exit(0)
	}
}

// runIgnoringChildren starts a wrapper with SIGCHLD ignored, which a shell's trap does not do reliably. The command must
// print its /proc/self/status, and then wait for the end of its input.
func runIgnoringChildren(argv []string) error {
	cmd := wrapper("0s", argv...)
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	signal.Ignore(syscall.SIGCHLD)
	err = cmd.Start()
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var mask uint64
		_, err := fmt.Sscanf(lines.Text(), "SigIgn: %x", &mask)
		if err == nil {
			fmt.Println("ignores SIGCHLD:", inMask(mask, syscall.SIGCHLD))
			break
		}
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGCHLD) // or the kernel would discard the wrapper's status
	_ = in.Close()
	_, _ = io.Copy(io.Discard, out)
	return cmd.Wait()
}

// The command must inherit an ignored SIGCHLD. The wrapper and the shepherd must not ignore it, or they lose the command's status.
func TestIgnoredSIGCHLDReachesTheCommandAndLosesNoStatus(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	for name, variable := range map[string]string{"with a shepherd": "WRAP_GATE=", "without a shepherd": "WRAP_GATE=1"} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			// The command is no shell, because shells set their own action for SIGCHLD. The missing file gives it the status 1.
			cmd := exec.CommandContext(ctx, os.Args[0], "ignore-children", "cat", "/proc/self/status", "-", t.TempDir()+"/missing")
			cmd.Env = append(os.Environ(), variable)
			out, err := cmd.Output()
			const want = "ignores SIGCHLD: true\nexit status 1"
			if got := strings.TrimSpace(string(out)); err != nil || got != want {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		})
	}
}
