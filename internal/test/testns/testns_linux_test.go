package testns

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// If the variable named by scriptVariable is set, this program acts as a test program that uses
// Enter and Exit. Its only test is the shell script in that variable.
const scriptVariable = "TESTNS_SCRIPT"

// leak is a script that leaves a process behind.
const leak = "sleep 600 &"

func TestMain(m *testing.M) {
	script := os.Getenv(scriptVariable)
	if script == "" {
		os.Exit(m.Run())
	}
	if script == leak {
		patience = 0
	}
	entered := Enter()
	fmt.Printf("entered %v, parent %d\n", entered, os.Getppid())
	test := exec.Command("/bin/sh", "-c", script)
	test.Stdout = os.Stdout
	_ = test.Run()
	Exit(test.ProcessState.ExitCode())
}

func TestNamespaceDoesNotChangeTheTestResult(t *testing.T) {
	if os.Geteuid() != 0 || exec.Command("unshare", "--pid", "--mount-proc", "--kill-child", "true").Run() != nil {
		t.Skip("cannot create a pid namespace")
	}
	refusing := t.TempDir()
	if err := os.Symlink("/bin/false", filepath.Join(refusing, "unshare")); err != nil {
		t.Fatal(err)
	}
	path := os.Getenv("PATH")
	for _, c := range []struct {
		name, path, script string
		status             int
		output             string
	}{
		{"pass", path, "exit 0", 0, "entered true, parent 1\n"},
		{"failure", path, "exit 3", 3, "parent 1\n"},
		{"leaked process", path, leak, 1, "keep their output open"},
		{"process that ends late", path, "(sleep 0.2; echo late) &", 0, "late\n"},
		{"unshare is missing", t.TempDir(), "exit 0", 0, "without a pid namespace"},
		{"unshare is refused", refusing, "exit 3", 3, "without a pid namespace: exit status 1\nentered false"},
		{"child of the tests", path, scriptVariable + "='exit 3' " + os.Args[0], 3, "entered false"},
	} {
		t.Run(c.name, func(t *testing.T) {
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), "PATH="+c.path, scriptVariable+"="+c.script)
			cmd.WaitDelay = 30 * time.Second
			out, err := cmd.CombinedOutput()
			if cmd.ProcessState.ExitCode() != c.status || !strings.Contains(string(out), c.output) {
				t.Errorf("got %v and %q, want status %d and %q", err, out, c.status, c.output)
			}
		})
	}
}
