package runner

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/herd"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// lastWorkLook is the longest time between two looks at the work. The kernel does not report a call of setsid(2).
	lastWorkLook = time.Second
	// maxNamed is how many processes the line about the work names.
	maxNamed = 8
)

// awaitWork does for the command's own session what job.Options.WaitSession does for that of lockersh. No
// checkpoint can contain the work, so a signal that asks the job to end kills it, and the job counts as cut short.
func (r *runner) awaitWork() {
	if !r.WaitSession || r.state == saved || r.toldToEnd || job.BySignal(r.status) {
		return
	}
	began, told := time.Now(), false
	// A look can miss a process that forks and exits, so only two in a row show that no work is left.
	for pause, emptyLooks := time.Millisecond, 0; emptyLooks < 2; pause = min(pause+pause/2, lastWorkLook) {
		select {
		case <-r.childless:
			return
		case s := <-r.signals:
			sig := s.(syscall.Signal)
			if job.Cancels(sig) || sig == batch.Drain {
				r.status = syscall.WaitStatus(syscall.SIGKILL)
				return
			}
		case <-time.After(pause):
		}
		work := r.findWork()
		if len(work) == 0 {
			emptyLooks, pause = emptyLooks+1, time.Millisecond
			continue
		}
		emptyLooks = 0
		if !told && time.Since(began) > herd.QuietTime {
			told = true
			r.say("the command has ended, but the lock lasts until the end of %s; to let a server go, start it with setsid, or give --no-wait-all",
				transport.Printable(strings.Join(work[:min(len(work), maxNamed)], ", ")))
		}
	}
}

// findWork names our children that are in the command's session, or that keep the job of an inner lockersh.
func (r *runner) findWork() (names []string) {
	for _, pid := range procfs.Of(os.Getpid()).Children() {
		s, err := procfs.Read(pid)
		if err == nil && (int(s.Session) == r.root || s.Name() == procfs.ShepherdName) {
			names = append(names, fmt.Sprintf("%s (%d)", s.Name(), pid))
		}
	}
	return names
}
