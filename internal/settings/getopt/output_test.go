package getopt

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

func TestMain(m *testing.M) {
	if os.Getenv("GETOPT_TEST_PRINT") != "" {
		if n, err := strconv.Atoi(os.Getenv("GETOPT_TEST_KCMP")); err == nil {
			kcmp = func(int, uintptr, uintptr) (uintptr, syscall.Errno) { return ^uintptr(0), syscall.Errno(n) }
		}
		if errors.Is(Print("text\n"), ErrOutput) {
			os.Exit(ExitOutput)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// Print fails if the output is closed or full. It succeeds if the output is the null device.
func TestClosedOutput(t *testing.T) {
	if _, errno := kcmp(os.Getpid(), 1, 1); errno != 0 {
		t.Skipf("kcmp(2) does not work here, so a closed output is not noticed: %v", errno)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("GETOPT_TEST_PRINT", "1")
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0) // open for reading too, like Python's subprocess.DEVNULL
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	script := filepath.Join(t.TempDir(), "script-with-a-name")
	if err := os.WriteFile(script, []byte("#!/bin/sh\n\"$1\" >&-; exit $?\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name string
		argv []string
		code int
	}{
		{"null device", []string{self}, 0},
		{"shell with the null device", []string{"sh", "-c", `"$0"; exit $?`, self}, 0},
		{"closed", []string{"sh", "-c", `"$0" >&-; exit $?`, self}, ExitOutput},
		{"closed by a script", []string{script, self}, ExitOutput},
		{"full", []string{"sh", "-c", `"$0" >/dev/full; exit $?`, self}, ExitOutput},
		{"null device, opened by the shell", []string{"sh", "-c", `"$0" >/dev/null; exit $?`, self}, 0},
	} {
		cmd := exec.Command(c.argv[0], c.argv[1:]...)
		cmd.Stdout = null
		_ = cmd.Run()
		if code := cmd.ProcessState.ExitCode(); code != c.code {
			t.Errorf("%s: got exit status %d, want %d", c.name, code, c.code)
		}
	}
}

// In a container, kcmp(2) may be forbidden or missing. The null device must then not count as a
// closed output.
func TestNullDeviceWithoutKcmp(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	t.Setenv("GETOPT_TEST_PRINT", "1")
	for _, errno := range []syscall.Errno{syscall.EPERM, syscall.ENOSYS} {
		t.Setenv("GETOPT_TEST_KCMP", strconv.Itoa(int(errno)))
		cmd := exec.Command("sh", "-c", `"$0"; exit $?`, self)
		cmd.Stdout = null
		if err := cmd.Run(); err != nil {
			t.Errorf("kcmp fails with %v: got %v, want success", errno, err)
		}
	}
}
