package testhost

import (
	"context"
	"os/exec"
	"syscall"
)

const (
	// Programs is where a host that was set up by lockctl init has lockerd, lockctl and lockersh.
	Programs = "/run/bin"
	hostPath = "PATH=" + Programs + ":/usr/sbin:/usr/bin:/sbin:/bin"
	nobody   = 65534
)

// AsRoot returns a command that runs a script with sh -e. Start it on a host of a farm with
// Options.Init, where it finds the programs and the host's configuration.
func AsRoot(ctx context.Context, script string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-ec", script, "sh"}, args...)...)
	cmd.Env = []string{hostPath, "HOME=/run"}
	return cmd
}

// AsUser is like [AsRoot], for the user nobody.
func AsUser(ctx context.Context, script string, args ...string) *exec.Cmd {
	cmd := AsRoot(ctx, script, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	return cmd
}
