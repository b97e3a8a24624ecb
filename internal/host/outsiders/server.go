package outsiders

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The server of lockersh --local serves all jobs of its user, and does not end while it has a hold. So it is an
// outsider for every job, whichever process has started it, and whichever has adopted it.

// ServerInput is the name of an empty file. The server has it as its standard input, and is recognised by that.
// The program's name would not do, because lockerd may be a script that runs another file.
const ServerInput = "input-of-local-server"

// LaunchServer starts a shell that runs the server in the background, and exits. The shell and the server must
// get [ServerInput]. Call the returned function once the server runs or has ended. Until then, the shell's whole
// session counts as outsiders, because a new process does not have its input at once.
func LaunchServer(shell *exec.Cmd) (launched func(), err error) {
	StartOrphan(func() {
		launched, err = startSession(shell)
		switch {
		case err != nil:
		case hasJob: // only the job may reap: its list of children can miss one while another is reaped
			_ = shell.Process.Release()
		default:
			_ = shell.Wait() // can fail, because a job that waits for its start may get the shell first
		}
	})
	return launched, err
}

// KeeperInput is like ServerInput for the keeper of dflock, which must outlive every process that has its descriptor. It
// is a name for memfd_create(2).
const KeeperInput = "input-of-dflock-keeper"

// IsServer reports whether a process is a server of [LaunchServer], or a keeper of dflock.
func IsServer(pid int) bool {
	if int64(sessionOf(pid)) == jobSession.Load() { // saves the look at most processes of a job
		return false
	}
	input, _ := os.Readlink(procfs.Of(pid).FDPath(0))
	name := filepath.Base(strings.TrimSuffix(input, " (deleted)"))
	return name == ServerInput || name == "memfd:"+KeeperInput
}
