package testenv

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

type runFunc func() int

func (f runFunc) Run() int { return f() }

func TestHostSettingsAreHidden(t *testing.T) {
	want := map[string]string{
		"IPCLOCKER_HOST": "", "LOCKERD_DATA_DIR": "", "LOCKER_HOLDS": "", "NOTIFY_SOCKET": "",
		"LOCKERD_CLIENT_CONFIG": "off",
		"LOCKERD_CRIU":          "host", "LOCKERD_REQUIRE_CRIU": "host", "LOCKERD_SIM_SEED": "host",
	}
	for name := range want {
		t.Setenv(name, "host")
	}
	status := Isolated(runFunc(func() int {
		for name, value := range want {
			if got := os.Getenv(name); got != value {
				t.Errorf("%s is %q, want %q", name, got, value)
			}
		}
		return 3
	})).Run()
	if status != 3 {
		t.Errorf("got the exit status %d, want 3", status)
	}
}

func TestProgramIsBuiltFromAnyDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", "")
	out, err := exec.Command(Program(t, "uriexec"), "--version").Output()
	if err != nil || !strings.Contains(string(out), "Version") {
		t.Errorf("uriexec --version: got %q, %v", out, err)
	}
}
