package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// insideEnv names the environment variable that marks the child process of [isolate].
const insideEnv = "LOCKBENCH_ISOLATED"

func isolated() bool { return os.Getenv(insideEnv) != "" }

// insideError carries the exit status of the child process of [isolate].
type insideError struct{ code int }

func (e insideError) Error() string { return fmt.Sprintf("exit status %d", e.code) }

// isolate runs this command line again, in a child process with an empty network namespace. The kernel
// removes the namespace when its last process has ended. A new process is necessary, because a thread
// cannot move the other threads of its process into another namespace.
//
// The child prints the result itself. isolate therefore never returns nil, which would make the caller
// print a result too. If the child has succeeded, the error is an [insideError] with code 0.
func isolate(ctx context.Context, p *program) error {
	c := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	c.Args[0] = os.Args[0]
	c.Env = append(os.Environ(), insideEnv+"=1")
	c.Stdout, c.Stderr = p.out.Writer, p.err
	// Put the child in its own process group, so that the terminal's SIGINT reaches only this process.
	// c.Cancel forwards the signal to the child.
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGTERM, Setpgid: true}
	c.Cancel = func() error {
		by := interrupted{syscall.SIGTERM}
		errors.As(context.Cause(ctx), &by)
		return c.Process.Signal(by.Signal)
	}
	c.WaitDelay = 20 * time.Second
	err := c.Run()
	var exit *exec.ExitError
	switch {
	case err == nil:
		return insideError{exitOK}
	case errors.As(err, &exit):
		return insideError{farm.ExitCode(exit.ProcessState)}
	case errors.Is(err, syscall.EPERM):
		return errors.New("--cut creates network namespaces, which only root may do: run lockbench as root")
	}
	return fmt.Errorf("run lockbench in a network namespace: %w", err)
}
