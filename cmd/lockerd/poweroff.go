package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster"
)

// powerOff has the options --power-off-*.
type powerOff struct {
	command        string
	after, timeout time.Duration
}

func (o *options) checkPowerOff() error {
	p := o.powerOff
	switch {
	case p.command == "" && o.set["power-off-after"]+o.set["power-off-timeout"] != "":
		return usagef("--power-off-after and --power-off-timeout have no effect without --power-off-command")
	case p.command == "":
		return nil
	case o.agent:
		return usagef("--power-off-command has no effect on an agent: give it to every server")
	case p.after < time.Second || p.timeout < time.Second:
		return usagef("--power-off-after and --power-off-timeout want at least 1s")
	case !filepath.IsAbs(p.command):
		return usagef("--power-off-command %q: wants the absolute path of a program, without arguments", p.command)
	}
	if _, err := exec.LookPath(p.command); err != nil {
		return usagef("--power-off-command: %w; give an executable file, without arguments", err)
	}
	return nil
}

func (p powerOff) config() cluster.PowerOff {
	if p.command == "" {
		return cluster.PowerOff{}
	}
	return cluster.PowerOff{Run: p.run, After: p.after}
}

// run calls the program like a fence agent of Pacemaker. Most agents ignore nodename, and read plug.
func (p powerOff) run(ctx context.Context, host string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, fmt.Errorf("no result within %v", p.timeout))
	defer cancel()
	var said tail
	c := exec.CommandContext(ctx, p.command)
	c.Stdin, c.Stdout, c.Stderr = strings.NewReader(fmt.Sprintf("action=off\nnodename=%s\nplug=%[1]s\n", host)), &said, &said
	c.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "NOTIFY_SOCKET=") })
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.WaitDelay = time.Second // a daemon of the program, such as ssh's, may keep the output open
	err := c.Run()
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return nil
	}
	return fmt.Errorf("%s: %w; its last output: %q", p.command, err, strings.TrimSpace(string(said)))
}

// tail keeps the last maxTail bytes of an output.
type tail []byte

const maxTail = 512

func (t *tail) Write(p []byte) (int, error) {
	all := append(*t, p...)
	*t = all[max(0, len(all)-maxTail):]
	return len(p), nil
}
