package job

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func TestSpawnStartsASessionOfItsOwn(t *testing.T) {
	dir := t.TempDir()
	plain := filepath.Join(dir, "plain") // a script without a #! line
	if err := os.WriteFile(plain, []byte("read a b c d e f rest </proc/$$/stat; echo $a $e $f; exit 3\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	out, err := os.Create(filepath.Join(dir, "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	pid, err := Spawn([]string{plain}, [3]*os.File{null, out, out})
	if err != nil {
		t.Fatal(err)
	}
	var status syscall.WaitStatus
	if _, err := syscall.Wait4(pid, &status, 0, nil); err != nil || status.ExitStatus() != 3 {
		t.Errorf("got exit status %d, error %v; want 3", status.ExitStatus(), err)
	}
	text, err := os.ReadFile(out.Name())
	if err != nil {
		t.Fatal(err)
	}
	own := strconv.Itoa(pid)
	if got := strings.Fields(string(text)); len(got) != 3 || got[0] != own || got[1] != own || got[2] != own {
		t.Errorf("got the pid, process group and session %q, want %s for all three", got, own)
	}
	for name, code := range map[string]int{"no-such-command": CodeNotFound, dir + "/none": CodeNotFound, dir: CodeNotExecutable} {
		if _, err := Spawn([]string{name}, [3]*os.File{null, out, out}); err == nil || StartCode(err) != code {
			t.Errorf("Spawn of %s: got error %v, want one with exit status %d", name, err, code)
		}
	}
	if err := Find([]string{"no-such-command"}); err == nil || StartCode(err) != CodeNotFound {
		t.Errorf("Find of a missing command: got error %v, want one with exit status %d", err, CodeNotFound)
	}
	if err := Find([]string{"sh"}); err != nil {
		t.Errorf("Find of sh: %v", err)
	}
}

// The first process of a container cannot end itself with a signal, so EndBy exits instead.
func TestEndByAlsoEndsAnInitProcess(t *testing.T) {
	for _, tt := range []struct {
		flags uintptr
		want  string
	}{{0, "signal: terminated"}, {syscall.CLONE_NEWPID, "exit status 143"}} {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, os.Args[0], "end")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: tt.flags}
		err := cmd.Run()
		if errors.Is(err, syscall.EPERM) {
			t.Skip("only root can make a pid namespace")
		}
		if err == nil || err.Error() != tt.want {
			t.Errorf("clone flags %#x: got %v, want %s", tt.flags, err, tt.want)
		}
	}
}

func TestRunShellSetsAndUnsetsVariables(t *testing.T) {
	t.Setenv("OUTER", "1")
	if err := RunShell(`test "${OUTER-unset} $INNER" = "unset 2"`, []string{"OUTER", "INNER=2"}, os.Stderr); err != nil {
		t.Errorf("the shell has other variables than it was given: %v", err)
	}
}
