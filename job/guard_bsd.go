//go:build darwin || freebsd

package job

import (
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/bsdproc"
)

// StartGuard fails with [errors.ErrUnsupported]: guards run only on Linux.
func StartGuard(id, title string) (*Guard, error) {
	return nil, fmt.Errorf("the guard process runs only on Linux: %w", errors.ErrUnsupported)
}

// guardMain is the main function of two helper processes: the sentinel (sentinel_bsd.go) and the
// tether (see startTether). For a sentinel, role is sentinelRole. For a tether, role has the format
// tetherRole, and identifies the process to kill.
func guardMain(sock int, role string) int {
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
	return Detach(guardName, fmt.Sprintf(tetherRole, p.PID, p.Start))
}
