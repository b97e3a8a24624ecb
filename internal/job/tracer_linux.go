package job

import (
	"net"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A tracer keeps the threads of a job from running. It uses ptrace(2), which is better than SIGSTOP,
// because a dropped login sends SIGCONT just when its host is cut off. If this process dies, the kernel
// kills the seized threads.
//
// The kernel accepts requests for a tracee only from the thread that has seized it. So a tracer has a
// thread of its own, until nothing is seized any more. Call seize and release through onThread.
type tracer struct {
	calls     chan func()
	allowed   bool                  // we may call ptrace
	seized    map[int]bool          // by thread id
	nudges    map[int]int           // by thread id: see nudge
	inner     map[int]*net.UnixConn // by pid: the shepherds of inner jobs, which pause their own trees
	delegated map[int]bool          // by pid, for each process of the pause: whether such a shepherd covers it
	waited    time.Duration         // see hangsInExec
	hung      map[int]bool          // by pid; likewise
}

func newTracer() *tracer {
	p := &tracer{
		calls: make(chan func()), allowed: kernel.CheckTrace() == nil,
		seized: make(map[int]bool), nudges: make(map[int]int),
		inner: make(map[int]*net.UnixConn), delegated: make(map[int]bool), hung: make(map[int]bool),
	}
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for call := range p.calls {
			call()
		}
	}()
	return p
}

func (p *tracer) onThread(f func()) {
	done := make(chan struct{})
	p.calls <- func() { f(); close(done) }
	<-done
}

// seize reports whether the process can no longer execute its program. Parents must come first.
func (p *tracer) seize(process jobtree.Process) (seized bool) {
	pid := process.PID
	if _, known := p.delegated[pid]; !known {
		p.delegated[pid] = p.delegated[process.Parent] || p.delegate(pid)
	}
	switch {
	case p.delegated[pid] || stateOf(process) == jobtree.Gone:
		return true
	case process.Start == 0: // /proc does not show its threads
		return false
	}
	hangs := !p.seized[pid] && p.hangsInExec(pid)
	if hangs {
		return false
	}
	for before := -1; before != len(p.seized); { // a thread may start another one meanwhile
		threads, err := procfs.Of(pid).Threads()
		before, seized = len(p.seized), err == nil
		for _, thread := range threads {
			seized = p.seizeThread(pid, thread) && seized
		}
	}
	return seized
}

// execTime is how long one pause waits for processes that are in execve(2), all together.
const execTime = 200 * time.Millisecond

// hangsInExec waits briefly for the end of an execve(2). PTRACE_SEIZE would wait without a limit, whereas
// SIGSTOP takes effect before the new program's first instruction. The answer lasts for the pause, because
// a signal or a retry wakes such a process for a moment.
func (p *tracer) hangsInExec(pid int) bool {
	for !p.hung[pid] && isExecuting(pid) {
		if p.waited >= execTime {
			p.hung[pid] = true
			break
		}
		began := time.Now()
		time.Sleep(time.Millisecond)
		p.waited += time.Since(began)
	}
	return p.hung[pid]
}

// isExecuting reports whether a thread of the process sleeps in execve(2).
func isExecuting(pid int) bool {
	threads, _ := procfs.Of(pid).Threads()
	return slices.ContainsFunc(threads, func(thread procfs.Dir) bool {
		call, known := thread.SystemCall()
		if !known || call != unix.SYS_EXECVE && call != unix.SYS_EXECVEAT {
			return false
		}
		state, _ := thread.Status("State") // a thread that is stopped at the end of the call has no lock
		return state != "" && (state[0] == 'D' || state[0] == 'S')
	})
}

// delegate reports whether pid is a shepherd that has paused its tree for us. A thread can have only
// one tracer, and the inner job may have to stay paused for longer than ours.
func (p *tracer) delegate(pid int) bool {
	if p.inner[pid] == nil && !p.seized[pid] && isShepherd(pid) && procfs.Worker(pid) != 0 {
		c := requestPause(pid)
		if c != nil {
			p.inner[pid] = c
		}
	}
	return p.inner[pid] != nil
}

// seizeThread reports whether the thread can no longer execute its program.
func (p *tracer) seizeThread(pid int, thread procfs.Dir) bool {
	tid, _ := strconv.Atoi(path.Base(string(thread)))
	if p.seized[tid] {
		return true
	}
	seized := p.allowed && ptrace(unix.PTRACE_SEIZE, tid, unix.PTRACE_O_EXITKILL) == 0
	if seized {
		p.seized[tid] = true
		_ = unix.PtraceInterrupt(tid) // fails only if the thread has ended
		return true
	}
	other := processOfThread(tracerOf(thread))
	s, err := thread.Stat()
	const exiting = 0x4 // PF_EXITING
	switch {
	case err != nil:
		return procfs.Gone(err) && probe(tid) == unix.ESRCH // otherwise it has just become hidden
	case s.Flags&exiting != 0:
		return true
	case other == 0 || !descends(other, os.Getpid()):
		return false
	case s.State == 't': // its tracer is paused too, and cannot continue it
		return true
	}
	return isCRIU(other) || p.nudge(pid, thread, s) // CRIU runs only its own code in a tracee
}

// maxNudges is how many signals may fail to stop a thread. The first may come before its tracer is paused.
const maxNudges = 3

// nudge stops a thread whose tracer is part of the job: see nudgeFor. The job tree repeats the call at each
// check while the thread runs. nudge reports false if the thread keeps blocking the signal, or takes it
// by sigwait(3).
func (p *tracer) nudge(pid int, thread procfs.Dir, s procfs.Stat) bool {
	tid := int(s.PID)
	sig, blocked := nudgeFor(thread)
	pending, _ := thread.Signals("SigPnd")
	if inMask(pending, sig) && (!blocked || s.State == 'D') { // it lacks a processor, or waits in vfork(2)
		return true
	}
	p.nudges[tid]++
	return p.nudges[tid] <= maxNudges && unix.Tgkill(pid, tid, sig) == nil
}

// release lets the threads go on. A thread that is still in a system call cannot be let go yet, so the
// caller repeats release until it returns true. That ends the tracer.
func (p *tracer) release() (done bool) {
	clear(p.delegated)
	clear(p.nudges)
	clear(p.hung)
	for pid, c := range p.inner {
		endPause(c)
		delete(p.inner, pid)
	}
	for tid := range p.seized {
		detached := detach(tid)
		if detached || tracerOf(procfs.Of(tid)) != unix.Gettid() {
			delete(p.seized, tid)
		}
	}
	if done = len(p.seized) == 0; done {
		close(p.calls)
	}
	return done
}

// detach lets a thread go on. If a signal has stopped it before our interrupt, it gets that signal.
func detach(tid int) bool {
	var info unix.Siginfo
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GETSIGINFO, uintptr(tid), 0, uintptr(unsafe.Pointer(&info)), 0, 0)
	if errno != 0 {
		return false
	}
	if info.Code>>8 == unix.PTRACE_EVENT_STOP {
		info.Signo = 0
	}
	return ptrace(unix.PTRACE_DETACH, tid, uintptr(info.Signo)) == 0
}

// ptrace makes a request with data, which the functions of package unix cannot pass.
func ptrace(request, tid int, data uintptr) syscall.Errno {
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(tid), 0, data, 0, 0)
	return errno
}
