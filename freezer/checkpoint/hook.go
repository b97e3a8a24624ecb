package checkpoint

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// hookScript is CRIU's action script. It keeps the processes frozen until we have decided what becomes of them.
// It talks to us through files, because CRIU closes all descriptors that it does not know.
//
// When the images are complete, or the processes are restored, the hook writes to the FIFO "held". It then waits
// until we unlock the file "verdict", or die. If we have created the file "go" by then, CRIU finishes its work.
// Otherwise the hook fails. CRIU then lets saved processes run on, and kills restored ones before they have run.
const hookScript = `#!/bin/sh
command -v flock >/dev/null || { echo "Error (hook:1): ` + noFlock + ` ($PATH)" >&2; exit 1; }
cd "${0%/*}" || exit 1
case $CRTOOLS_SCRIPT_ACTION in post-dump | post-restore) ;; *) exit 0 ;; esac
echo held 1<>held
exec flock verdict test -e go
`

// noFlock is the hook's error, which it writes in the format of CRIU's log. Only the hook knows the PATH that CRIU has.
const noFlock = "flock is not in PATH"

// hook is our side of hookScript. Its owner closes both files, also after an error.
type hook struct {
	dir     *privateDir
	frozen  *os.File // the FIFO "held"
	verdict *os.File // locked until we decide what happens to the processes
}

// isNoexec reports whether dir is known to be on a file system that forbids programs.
func isNoexec(dir string) bool {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	return err == nil && st.Flags&unix.ST_NOEXEC != 0
}

func (h *hook) prepare(dir *privateDir) error {
	if isNoexec(dir.dir) {
		return fail(Env, unix.EIO, "CRIU must run a script in %q, which is mounted with noexec: use a directory that allows programs", filepath.Dir(dir.dir))
	}
	h.dir = dir
	err := os.WriteFile(dir.path("hook"), []byte(hookScript), 0o700)
	if err != nil {
		return err
	}
	err = unix.Mkfifo(dir.path("held"), 0o600)
	if err != nil {
		return fmt.Errorf("make a pipe: %w", err)
	}
	h.frozen, err = os.OpenFile(dir.path("held"), os.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	h.verdict, err = os.OpenFile(dir.path("verdict"), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = unix.Flock(int(h.verdict.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err != nil {
		return fmt.Errorf("lock %s: %w", h.verdict.Name(), err)
	}
	return nil
}

func (h *hook) arguments() []string { return []string{"--action-script", h.dir.path("hook")} }

// await returns when CRIU waits for our verdict. It fails when h.frozen is closed.
func (h *hook) await() error {
	_, err := h.frozen.Read(make([]byte, 16))
	return err
}

// release lets CRIU finish. CRIU then kills, stops or continues the frozen processes, as its
// command line says.
func (h *hook) release() error {
	f, err := os.OpenFile(h.dir.path("go"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_ = f.Close()
	return h.verdict.Close()
}
