package self

import (
	"context"

	"github.com/lockerd/lockerd/freezer/internal/selfwire"
)

// SocketVariable is the environment variable that names the server's socket:
// LOCKERD_CHECKPOINT_SOCKET.
const SocketVariable = selfwire.SocketVariable

// MaxPath is the largest length of a path in bytes: PATH_MAX, without the terminating NUL.
const MaxPath = selfwire.MaxPath

// Mode says what becomes of the program when the file is safe: complete, and on the disk.
type Mode bool

const (
	Stay Mode = false // it runs on
	Exit Mode = true  // it is killed, with all processes of its job
)

// Outcome says whether the program has continued after its checkpoint, or was restarted.
// After a restart, its field Restored is true, and Restart is a word that differs for each restart.
type Outcome = selfwire.Outcome

// Error says why the server has made no checkpoint. The program runs on. The field Text has the
// reason. Errno is the exit status of cr_checkpoint(1) for the same error, and errors.Is matches it.
type Error = selfwire.Error

// ErrNoServer says that the environment names no server that could checkpoint this program.
var ErrNoServer = selfwire.ErrNoServer

// Checkpoint asks the server to checkpoint the job of this process. After a restart from the file,
// the call returns a second time, and restored is then true. After an error, which may be an [*Error],
// the program runs on. If the error is that ctx has ended, the server may still make the checkpoint.
// If mode is Exit, the server then also kills the job.
func Checkpoint(ctx context.Context, path string, mode Mode) (restored bool, err error) {
	o, err := Ask(ctx, path, mode)
	return o.Restored, err
}

// Ask does what [Checkpoint] does, and also returns a word that is different for each restart.
func Ask(ctx context.Context, path string, mode Mode) (o Outcome, err error) {
	return selfwire.Ask(ctx, path, mode == Exit)
}
