//go:build darwin || freebsd

package job

import (
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/bsdproc"
)

// helperName is the first argument of a sentinel and of a tether.
const helperName = "job-guard"

// atHelper runs a sentinel or a tether to its end, if this process has the name of one.
func atHelper(name string, sock int, role string) {
	if name == helperName {
		os.Exit(helperMain(sock, role))
	}
}

// helperMain is the main function of two helper processes: the sentinel (sentinel_bsd.go) and the
// tether (see startTether). For a sentinel, role is sentinelRole. For a tether, role has the format
// tetherRole, and identifies the process to kill.
func helperMain(sock int, role string) int {
	socket := os.NewFile(uintptr(sock), "wrapper")
	if role == sentinelRole {
		return sentinelMain(socket)
	}
	var command process
	_, err := fmt.Sscanf(role, tetherRole, &command.pid, &command.start)
	if err != nil {
		return 1
	}
	_ = os.Chdir("/")
	_, _ = io.Copy(io.Discard, socket)
	command.signal(syscall.SIGKILL)
	return 0
}

// tetherRole is the format of a tether's argument, with the command's pid and start time.
const tetherRole = "tether of %d since %d"

// startTether starts a tether: a detached process that kills the command, whose pid is given, when
// the returned socket closes. If we are killed, the socket closes, so the command dies too.
func startTether(pid int) (*os.File, error) {
	p, err := bsdproc.Read(pid)
	if err != nil {
		return nil, err
	}
	return Detach(helperName, fmt.Sprintf(tetherRole, p.PID, p.Start))
}
