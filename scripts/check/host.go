package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// adoptGateEnv takes over the variables of .ci/env, so that all checks share Go's cache and the tools
// of .ci/install. But a test that lacks a tool is skipped, unless the user requires the tool.
func adoptGateEnv() error {
	out, err := output("bash", "-c", ". .ci/env && env -0")
	if err != nil {
		return fmt.Errorf("cannot read .ci/env: %w", err)
	}
	for entry := range strings.SplitSeq(strings.TrimSuffix(out, "\x00"), "\x00") {
		name, value, _ := strings.Cut(entry, "=")
		_, err := os.Stat(value)
		namesMissingTool := name != "PATH" && filepath.IsAbs(value) && err != nil
		if !namesMissingTool && !strings.HasPrefix(name, "LOCKERD_REQUIRE_") {
			_ = os.Setenv(name, value) // fails only for an invalid name
		}
	}
	return nil
}

// A step can need these, or a program.
const (
	root    = "root"
	history = "the whole history"
)

func hostHas(need string) bool {
	switch need {
	case root:
		return os.Geteuid() == 0
	case history:
		shallow, _ := output("git", "rev-parse", "--is-shallow-repository")
		return shallow == "false\n"
	}
	_, err := exec.LookPath(need)
	return err == nil
}
