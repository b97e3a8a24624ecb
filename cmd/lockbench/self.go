package main

import (
	"context"
	"os"
	"os/exec"
	"syscall"

	"github.com/spf13/cobra"
)

// startSelf starts another lockbench process with one of the hidden commands.
func startSelf(command string) (*exec.Cmd, error) {
	c := exec.Command("/proc/self/exe", command)
	c.Args[0] = os.Args[0]
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	return c, c.Start()
}

// killAll kills processes that startSelf has started, and waits for them. It may be called again
// for the same processes.
func killAll(processes ...*exec.Cmd) {
	for _, c := range processes {
		_ = c.Process.Kill()
		_ = c.Wait() // the error says that it was killed, as intended
	}
}

// hidden returns a command that only lockbench itself starts. The help does not list it.
func hidden(name, short string, run func(context.Context)) *cobra.Command {
	return &cobra.Command{
		Use:    name,
		Short:  short,
		Hidden: true,
		Args:   cobra.NoArgs,
		Run:    func(c *cobra.Command, _ []string) { run(c.Context()) },
	}
}
