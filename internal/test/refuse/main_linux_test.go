package main

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestOnlyChosenCallsAreRefused(t *testing.T) {
	refuse := testenv.Program(t, "../refuse")
	for rules, want := range map[string]string{
		"ptrace:kill":            "done",
		"ptrace:kill,KILL:EPERM": "not permitted",
		"KILL=0:ENOSYS":          "not implemented",
		"KILL=7:ENOSYS":          "done",
		"KILL:kill":              "bad system call",
		"trace:kill":             "unknown system call",
		"ptrace":                 "the result must be",
		"ptrace=x:kill":          "not a number",
	} {
		cmd := exec.Command(refuse, strings.ReplaceAll(rules, "KILL", fmt.Sprint(unix.SYS_KILL)), "sh", "-c", "ulimit -c 0; kill -0 0 && echo done")
		cmd.Env = append(cmd.Environ(), "LC_ALL=C")
		out, err := cmd.CombinedOutput()
		if !strings.Contains(fmt.Sprint(string(out), err), want) {
			t.Errorf("%s: got %q and %v, want %q", rules, out, err, want)
		}
	}
}
