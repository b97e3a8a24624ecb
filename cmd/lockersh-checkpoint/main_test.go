package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// asProgram makes the test binary run main.
const asProgram = "LOCKERSH_CHECKPOINT_TEST_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		os.Exit(0)
	}
	os.Exit(testenv.Isolated(m).Run())
}

func TestFullDiskIsAnErrorOfTheOutput(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	for _, option := range []string{"--version", "--help"} {
		c := exec.Command("/proc/self/exe", option)
		c.Env = append(os.Environ(), asProgram+"=1")
		c.Stdout = full
		_ = c.Run()
		if code := c.ProcessState.ExitCode(); code != 74 {
			t.Errorf("%s: exit %d, want 74", option, code)
		}
	}
}
