package job

import (
	"fmt"
	"os"
	"os/exec"

	"github.com/lockerd/lockerd/internal/host/outsiders"
)

// RunAside is [RunShell] for a program that runs a Job, with our standard error as the output. The
// command is not part of the Job, so [Job.Lost] does not end it.
func RunAside(command string, env []string) error {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	pid, ended, err := outsiders.Start("/bin/sh", Shell([]string{command}), changeEnviron(os.Environ(), env), []uintptr{null.Fd(), 2, 2})
	if err != nil {
		return fmt.Errorf("cannot run /bin/sh: %w", err)
	}
	status, err := reap(pid)
	if err == nil { // otherwise the Job was faster
		outsiders.Reaped(pid, status)
	}
	status = <-ended
	switch {
	case status.Signaled():
		return fmt.Errorf("signal: %v", status.Signal())
	case status.ExitStatus() != 0:
		return fmt.Errorf("exit status %d", status.ExitStatus())
	}
	return nil
}

// RunShell runs a command with /bin/sh, and waits for its end. Each entry of env sets a variable
// (NAME=VALUE) or unsets one (NAME). The command has no input, and both its outputs go to out.
func RunShell(command string, env []string, out *os.File) error {
	sh := exec.Command("/bin/sh", "-c", command)
	sh.Env, sh.Stdout, sh.Stderr = changeEnviron(os.Environ(), env), out, out
	return sh.Run()
}
