package job

import (
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A process that cannot be seized is paused by a signal. Two kinds of programs see a SIGSTOP of
// another process, even if they are paused first and continued last:
//   - Its tracer. gdb takes the stop for the end of a batch run.
//   - A parent that reads SIGCHLD from a signalfd(2), with the cause. script(1) then stops itself.

// findWatchers sets Traced and Watcher in the tree below the subreaper root.
func findWatchers(root int, tree []jobtree.Process) {
	withinReach := make(map[int]bool, len(tree))
	for _, p := range tree {
		withinReach[p.PID] = !p.Pins()
	}
	mayTrace := kernel.CheckTrace() == nil
	listens := make(map[int]bool) // by parent
	for i := range tree {
		p := &tree[i]
		tracer := processOfThread(tracerOf(procfs.Of(p.PID)))
		p.Traced = tracer != 0 && tracer != root
		switch {
		case p.Traced && (isShepherd(tracer) || isCRIU(tracer)): // neither lets the process run
		case p.Traced:
			if !withinReach[tracer] || !takesNudges(p.PID) {
				p.Watcher = tracer
			}
		case !withinReach[p.Parent]: // the parent is outside the job, or pins the hold anyway
		case mayTrace && isTraceable(p.PID): // a pause seizes the process, and its parent sees no stop
		default:
			if _, known := listens[p.Parent]; !known {
				listens[p.Parent] = procfs.Of(p.Parent).ReadsSignal(unix.SIGCHLD)
			}
			if listens[p.Parent] {
				p.Watcher = p.Parent
			}
		}
	}
}

// tracerOf returns the thread that traces a thread, or 0.
func tracerOf(thread procfs.Dir) int {
	text, _ := thread.Status("TracerPid")
	tid, _ := strconv.Atoi(text)
	return tid
}

// processOfThread returns the pid of a thread's process, or tid itself if /proc hides it.
func processOfThread(tid int) int {
	if tid == 0 {
		return 0
	}
	text, _ := procfs.Of(tid).Status("Tgid")
	pid, err := strconv.Atoi(text)
	if err != nil {
		return tid
	}
	return pid
}

// isCRIU also knows the CRIU of scripts/install-criu, which has the name of its dynamic loader (ld.so(8)).
func isCRIU(pid int) bool {
	name := procfs.Of(pid).Name()
	if !strings.HasPrefix(name, "ld") {
		return name == "criu"
	}
	args := procfs.Of(pid).Args()
	return len(args) > 3 && args[1] == "--library-path" && path.Base(args[3]) == "criu"
}

// isTraceable uses a link in /proc that needs the right to trace (namespaces(7)).
func isTraceable(pid int) bool {
	_, err := procfs.Of(pid).Namespace("pid")
	return err != unix.EACCES
}

// nudgeFor chooses a signal that stops a traced thread unseen. A tracee stops at every signal until its
// tracer continues it (ptrace(2), "Signal-delivery-stop"). Debuggers pass SIGWINCH and SIGURG on in
// silence, and programs ignore both by default. Some servers take SIGWINCH for an order, whereas a handler
// of SIGURG must look for the cause anyway.
func nudgeFor(thread procfs.Dir) (sig syscall.Signal, blocked bool) {
	mask, _ := thread.Signals("SigBlk")
	caught, _ := thread.Signals("SigCgt")
	if !inMask(mask|caught, unix.SIGWINCH) {
		return unix.SIGWINCH, false
	}
	return unix.SIGURG, inMask(mask, unix.SIGURG)
}

// takesNudges reports whether a signal of nudgeFor can stop each thread of a process. The C library
// and signal handlers block all signals for a moment, so a thread gets several looks.
func takesNudges(pid int) bool {
	const looks = 3
	blocking, _ := procfs.Of(pid).Threads()
	for look := 0; look < looks && len(blocking) > 0; look++ {
		time.Sleep(time.Duration(look) * time.Millisecond)
		blocking = slices.DeleteFunc(blocking, func(thread procfs.Dir) bool {
			_, blocked := nudgeFor(thread)
			return !blocked
		})
	}
	return len(blocking) == 0
}
