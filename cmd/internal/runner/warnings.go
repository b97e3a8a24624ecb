package runner

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/procfs"
)

// warnings is our end of the socket of batch.WarningsVariable. The zero value sends nothing.
type warnings struct {
	fd   int    // 0 if there is no socket
	sent string // the last warning that lockersh has got
}

// findWarnings finds the socket, and keeps it from the command: CRIU could not save it.
func findWarnings() (w warnings) {
	files, _ := procfs.Self.OpenFiles()
	for fd, name := range files {
		if name == os.Getenv(batch.WarningsVariable) {
			w.fd = fd
			unix.CloseOnExec(fd)
		}
	}
	return w
}

// bequeath lets the next child inherit the socket.
func (w *warnings) bequeath() {
	if w.fd != 0 {
		_, _ = unix.FcntlInt(uintptr(w.fd), unix.F_SETFD, 0)
	}
}

// send never waits, because lockersh may be stopped. After a failure, the next checkpoint tries again.
func (w *warnings) send(text string) {
	if w.fd == 0 || text == w.sent {
		return
	}
	line := strings.ToValidUTF8(text[:min(len(text), batch.MaxWarning-1)], "?") + "\n"
	err := unix.Send(w.fd, []byte(line), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
	if err == nil {
		w.sent = text
	}
}

// warnUnsaved says on the hold that a checkpoint has failed. The cause comes last, because the text may be cut.
func (r *runner) warnUnsaved(cause string) {
	state := "there is no good one yet"
	if !r.lastSaved.IsZero() {
		state = "the last good one is from " + r.lastSaved.Format(time.RFC3339)
	}
	r.warnings.send("checkpoints fail, and " + state + ": " + strings.ReplaceAll(cause, "\n", "; "))
}
