package testenv

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

type runFunc func() int

func (f runFunc) Run() int { return f() }

func TestHostSettingsAreHidden(t *testing.T) {
	want := map[string]string{
		"IPCLOCKER_HOST": "", "LOCKERD_DATA_DIR": "", "LOCKER_HOLDS": "", "NOTIFY_SOCKET": "", "CDPATH": "",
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

func TestOnlyTheQuickTierKeepsTheUmask(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o002))
	want := 0o022
	if testing.Short() {
		want = 0o002
	}
	if got := Isolated(runFunc(func() int { return syscall.Umask(0) })).Run(); got != want {
		t.Errorf("the tests have the umask %03o, want %03o", got, want)
	}
}

func TestUnusualTempDirIsHidden(t *testing.T) {
	if !protectsFiles("/tmp") || !allowsPrograms("/tmp") {
		t.Skip("/tmp is read-only, unprotected, or mounted with noexec")
	}
	long := filepath.Join(t.TempDir(), strings.Repeat("long ", 20))
	err := os.Mkdir(long, 0o777)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", long)
	t.Setenv("GOTMPDIR", long)
	t.Setenv(tempChosen, "")
	Isolated(runFunc(func() int { return 0 })).Run()
	t.Run(strings.Repeat("name", 20), func(t *testing.T) {
		dir := PrivateDir(t)
		if !protectsFiles(dir) {
			t.Errorf("other users can replace the files in %s", dir)
		}
		socket, err := net.Listen("unix", filepath.Join(dir, "admin.sock"))
		if err != nil {
			t.Fatal(err)
		}
		socket.Close()
	})
}

func TestProgramIsBuiltFromAnyDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("HOME", "")
	out, err := exec.Command(Program(t, "uriexec"), "--version").Output()
	if err != nil || !strings.Contains(string(out), "Version") {
		t.Errorf("uriexec --version: got %q, %v", out, err)
	}
}
