package job

import (
	"net"
	"path"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// A pauser keeps the threads of a job from running. It uses ptrace(2), not SIGSTOP, because a dropped
// login sends SIGCONT just when its host is cut off. If this process dies, the kernel kills the
// paused threads.
//
// The kernel accepts requests for a tracee only from the thread that has seized it. So a pauser has a
// thread of its own, which ends when nothing is paused any more.
type pauser struct {
	calls  chan func()
	seized map[int]bool          // by thread id
	inner  map[int]*net.UnixConn // by pid: the shepherds of inner jobs, which pause their own trees
	pinned bool                  // the job has had a process that we can neither pause nor kill
}

func newPauser() *pauser {
	p := &pauser{calls: make(chan func()), seized: make(map[int]bool), inner: make(map[int]*net.UnixConn)}
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for call := range p.calls {
			call()
		}
	}()
	return p
}

func (p *pauser) onThread(f func()) {
	done := make(chan struct{})
	p.calls <- func() { f(); close(done) }
	<-done
}

// pause pauses the processes that members lists. The caller repeats it from time to time, because a
// thread in a slow system call can still complete a fork.
//
// It returns a process that refuses, or 0. The job must then be killed. That would not help if the job
// is pinned (see [Job.Pinned]), so pause then returns 0.
func (p *pauser) pause(members func() []process) (refuses int) {
	p.onThread(func() {
		for before := -1; before != len(p.seized); {
			before, refuses = len(p.seized), p.pass(members())
		}
	})
	if p.pinned {
		return 0
	}
	return refuses
}

// pass looks at each process once. Parents come first.
func (p *pauser) pass(members []process) (refuses int) {
	delegated := make(map[int]bool)
	for _, m := range members {
		if delegated[m.pid] = delegated[m.parent] || p.delegate(m.pid); delegated[m.pid] {
			continue
		}
		p.pinned = p.pinned || m.isBeyondReach()
		threads, err := procfs.Of(m.pid).Threads()
		if err != nil && !hasEnded(m.pid) {
			refuses = m.pid
		}
		for _, thread := range threads {
			if !p.seize(thread) {
				refuses = m.pid
			}
		}
	}
	return refuses
}

// delegate reports whether pid is a shepherd that has paused its tree for us. A thread can have only
// one tracer, and the inner job may have to stay paused for longer than ours.
func (p *pauser) delegate(pid int) bool {
	if p.inner[pid] == nil && !p.seized[pid] && isShepherd(pid) && procfs.Worker(pid) != 0 {
		if c := requestPause(pid); c != nil {
			p.inner[pid] = c
		}
	}
	return p.inner[pid] != nil
}

// seize reports whether the thread can no longer execute its program.
func (p *pauser) seize(thread procfs.Dir) bool {
	tid, _ := strconv.Atoi(path.Base(string(thread)))
	if p.seized[tid] {
		return true
	}
	if ptrace(unix.PTRACE_SEIZE, tid, unix.PTRACE_O_EXITKILL) == 0 {
		p.seized[tid] = true
		_ = unix.PtraceInterrupt(tid) // fails only if the thread has ended
		return true
	}
	tracer := tracerOf(thread)
	s, err := thread.Stat()
	const exiting = 0x4 // PF_EXITING
	switch {
	case err != nil:
		return procfs.Gone(err)
	case s.Flags&exiting != 0:
		return true
	}
	// A paused tracer cannot continue its stopped tracee. CRIU runs only its own code in a tracee.
	return p.seized[tracer] && (s.State == 't' || procfs.Of(tracer).Name() == "criu")
}

func tracerOf(thread procfs.Dir) int {
	text, _ := thread.Status("TracerPid")
	tid, _ := strconv.Atoi(text)
	return tid
}

// resume lets the threads go on. A thread that is still in a system call cannot be let go yet, so the
// caller repeats resume until it returns true. That ends the pauser.
func (p *pauser) resume() (done bool) {
	for pid, c := range p.inner {
		endPause(c)
		delete(p.inner, pid)
	}
	p.onThread(func() {
		for tid := range p.seized {
			if detach(tid) || tracerOf(procfs.Of(tid)) != unix.Gettid() {
				delete(p.seized, tid)
			}
		}
	})
	if done = len(p.seized) == 0; done {
		close(p.calls)
	}
	return done
}

// detach lets a thread go on. If a signal has stopped it before our interrupt, it gets that signal.
func detach(tid int) bool {
	var info unix.Siginfo
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GETSIGINFO, uintptr(tid), 0, uintptr(unsafe.Pointer(&info)), 0, 0); errno != 0 {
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
