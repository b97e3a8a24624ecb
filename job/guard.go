package job

import (
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A Guard is a separate process that ends the command when our own process cannot. Our process may
// have been killed or stopped, or it may hang. While we are healthy, we keep extending a deadline.
// When the deadline passes, the guard kills the command. The guard is not our child, so signals to
// our descendants do not reach it. We send it these lines over a socket:
//
//	root PID        the command's process
//	mark ID         a mark (see [Mark]) of the command's processes, besides the one given to [StartGuard]
//	until NANOS     the deadline, on CLOCK_BOOTTIME, which keeps counting while the host sleeps
//	done            the guard exits, and kills nothing
//
// At the deadline, or when the socket closes without "done", the guard kills the command and
// all its descendants, and repeats this until there are none. While our process exists, even
// if it is stopped, the guard kills all our descendants. When our process has ended, the guard
// kills the processes that have a mark, and their descendants.
//
// Deprecated: use Options.Shepherd and [Job.Extend]. A shepherd also finds the processes without a mark.
type Guard struct {
	mu   sync.Mutex
	file *os.File
	kept *os.File // a copy of the inherited file; nil if there is none
	gone chan struct{}
}

const guardName = "job-guard"

// Gone is closed when the guard has ended.
func (g *Guard) Gone() <-chan struct{} { return g.gone }

// Watch tells the guard the pid of the command and, if not nil, the file that the command
// inherits. We and the guard each keep a copy of this file open until Dismiss. Call Watch only once.
func (g *Guard) Watch(pid int, inherited *os.File) error {
	text := "root " + strconv.Itoa(pid) + "\n"
	if inherited == nil {
		return g.send(text, nil)
	}
	fd, err := unix.FcntlInt(inherited.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("cannot copy the descriptor that the command inherits: %w", err)
	}
	kept := os.NewFile(uintptr(fd), inherited.Name())
	g.mu.Lock()
	g.kept = kept
	g.mu.Unlock()
	return g.send(text, kept)
}

// Mark tells the guard a second mark of the command's processes. Processes that were restored
// from a checkpoint still have the mark of their earlier run.
func (g *Guard) Mark(id string) error { return g.send("mark "+id+"\n", nil) }

// Extend moves the deadline, a time on CLOCK_BOOTTIME.
func (g *Guard) Extend(until time.Duration) error {
	return g.send("until "+strconv.FormatInt(int64(until), 10)+"\n", nil)
}

// Dismiss ends the guard. It may be called more than once.
func (g *Guard) Dismiss() {
	err := g.send("done\n", nil)
	if err == nil {
		select {
		case <-g.gone:
		case <-time.After(time.Second): // the guard is stopped, and reads "done" when it is continued
		}
	}
	_ = g.file.Close()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.kept != nil {
		_ = g.kept.Close()
	}
}

// Strike makes the guard kill the command and all its descendants at once, and waits until the
// guard has ended.
func (g *Guard) Strike() {
	// Unlike Close, Shutdown lets our reading goroutine see the end of the guard.
	err := unix.Shutdown(int(g.file.Fd()), unix.SHUT_WR)
	if err == nil {
		<-g.gone
	}
}

func (g *Guard) send(text string, file *os.File) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	err := send(g.file, []byte(text), file)
	if err != nil {
		return fmt.Errorf("cannot write to the guard process: %w", err)
	}
	return nil
}
