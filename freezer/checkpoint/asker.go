package checkpoint

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// Asker is a process that asked for its own checkpoint. It reads the answer from a pipe, and keeps
// both ends of that pipe open (pipe(2)). Such a pipe can be checkpointed, unlike a connection to an
// outside process. Every restarted copy of the process has its own copy of the pipe.
type Asker struct {
	PID  int `json:"pid"`
	Pipe int `json:"pipe"` // the descriptor of either end
}

// The lines that an [Asker] reads from its pipe. Running says that the asker continues after its
// checkpoint. Restored says that the asker was restarted from the file; %s is a random word that
// differs for each restart.
const (
	Running      = "running\n"
	restoredLine = "restored %s\n"
)

// Tell writes a line into the pipe. If the descriptor is not a pipe, the error is
// syscall.EPIPE: the asker no longer waits.
func (a Asker) Tell(line string) error {
	path := fmt.Sprintf("/proc/%d/fd/%d", a.PID, a.Pipe)
	// Check the file type first: opening another kind of file, such as a device, can have side
	// effects.
	pathFD, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer unix.Close(pathFD)
	var fs unix.Statfs_t
	if err := unix.Fstatfs(pathFD, &fs); err != nil {
		return fmt.Errorf("look at %s: %w", path, err)
	}
	if fs.Type != unix.PIPEFS_MAGIC {
		return fmt.Errorf("%s is not a pipe: %w", path, syscall.EPIPE)
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", pathFD), unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer unix.Close(fd)
	n, err := unix.Write(fd, []byte(line))
	if err == nil && n < len(line) {
		err = unix.EAGAIN
	}
	if err != nil {
		return fmt.Errorf("write to %s: %w", path, err)
	}
	return nil
}

// tellRestored tells the asker that it was restarted, if it is among the restored processes.
func (o *restoreOrder) tellRestored() error {
	if o.Asker == nil || !slices.Contains(o.PIDs, o.Asker.PID) {
		return nil
	}
	err := o.Asker.Tell(fmt.Sprintf(restoredLine, rand.Text()))
	// The asker may have stopped waiting, or ended.
	if err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("tell the job that it was restarted: %w", err)
	}
	return nil
}
