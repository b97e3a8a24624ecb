package outsiders

import (
	"os/exec"
	"slices"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The server of lockersh --local serves all jobs of its user, and does not end while it has a hold. So it is an
// outsider for every job, whichever process has started it, and whichever has adopted it.

// LaunchServer starts a shell that runs "lockerd --local" in the background, and exits. Call executed when the
// server runs, or has ended. From then on, [IsServer] recognises it.
func LaunchServer(shell *exec.Cmd) (executed func(), err error) {
	StartOrphan(func() {
		executed, err = startSession(shell)
		switch {
		case err != nil:
		case hasJob: // only the job may reap: its list of children can miss one while another is reaped
			_ = shell.Process.Release()
		default:
			_ = shell.Wait() // can fail, because a job that waits for its start may get the shell first
		}
	})
	return executed, err
}

// IsServer reports whether a process is a server of [LaunchServer]. A lockerd that the job runs itself has the
// job's session, or leads its own.
func IsServer(pid int) bool {
	session, dir := sessionOf(pid), procfs.Of(pid)
	if session == pid || int64(session) == jobSession.Load() || dir.Name() != "lockerd" {
		return false
	}
	args := dir.Args()
	return len(args) > 0 && slices.Equal(args[1:], []string{"--local"})
}
