package job

import (
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

// A sleeper is a dormant shepherd: a fork of this process that delays its exec until its socket has data.
// It has one thread, where an idle Go program has at least three. At the end of its socket, it exits.
//
// The fork has no runtime, so its code follows the rules of forkAndExecInChild in package syscall. It may
// not allocate, grow its stack or write a pointer, and it makes only raw system calls. The parent therefore
// prepares all data.
type sleeper struct {
	sock       uintptr
	files      [3]uintptr // the standard descriptors
	lastFD     uintptr    // no higher descriptor is open
	path, name *byte
	argv, env  []*byte
	title      []byte        // our arguments, where ps reads them
	mask       unix.Sigset_t // of the forking thread
	ignored    uint64        // the signals that were ignored at the fork
	action     [4]uint64     // struct kernel_sigaction, whose first word is the handler
}

// fdSlack allows for descriptors that other goroutines open just before the fork.
const fdSlack = 64

// forkDormant is like syscall.ForkExec of this program, but the child is a sleeper. The caller must be
// locked to its thread.
func forkDormant(sock int, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	s := &sleeper{sock: uintptr(sock), files: [3]uintptr(attr.Files), title: ownArguments()}
	s.path, _ = syscall.BytePtrFromString(reexec.Program)
	s.argv, _ = syscall.SlicePtrFromStrings(argv) // these strings are our own, and have no zero byte
	s.name = s.argv[0]
	s.env, err = syscall.SlicePtrFromStrings(attr.Env)
	if err != nil {
		return 0, err
	}
	open, err := procfs.Self.FDs()
	if err != nil {
		return 0, err
	}
	s.lastFD = uintptr(slices.Max(append(open, sock)) + fdSlack)
	// Go has raised our limit on open files, and the command must get the original one. Only package syscall
	// knows that value. Its Exec puts the value back, even if the exec then fails.
	_ = syscall.Exec("", nil, nil)

	blockSignals(&s.mask)
	child, errno := s.fork()
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &s.mask, nil)
	if errno != 0 {
		return 0, errno
	}
	return int(child), nil
}

// blockSignals blocks all signals in this thread, and stores the former mask.
func blockSignals(old *unix.Sigset_t) {
	var all unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &all, old)
}

// ownArguments returns the memory that /proc/self/cmdline shows, or nil. Its bounds are the fields 48 and
// 49 of proc_pid_stat(5).
func ownArguments() []byte {
	text, _ := os.ReadFile(procfs.Self.Path("stat"))
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:])) // from field 3 on
	if len(fields) <= 49-3 {
		return nil
	}
	start, _ := strconv.ParseUint(fields[48-3], 10, strconv.IntSize)
	end, _ := strconv.ParseUint(fields[49-3], 10, strconv.IntSize)
	if start == 0 || end <= start {
		return nil
	}
	address := uintptr(start) // on the first thread's stack, outside Go's heap
	return unsafe.Slice(*(**byte)(unsafe.Pointer(&address)), end-start)
}

// fork returns only in the parent.
//
//go:nosplit
//go:norace
//go:nocheckptr
func (s *sleeper) fork() (pid uintptr, errno syscall.Errno) {
	flags, stack := uintptr(syscall.SIGCHLD), uintptr(0)
	if runtime.GOARCH == "s390x" { // see clone(2)
		flags, stack = stack, flags
	}
	pid, _, errno = syscall.RawSyscall6(unix.SYS_CLONE, flags, stack, 0, 0, 0, 0)
	if pid != 0 || errno != 0 {
		return pid, errno
	}
	s.keepFiles()
	s.rename()
	s.setActions(actionIgnore) // the wrapper decides what a signal to the group means for the wait
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&s.mask)), 0, 8, 0, 0)
	var n uintptr
	for errno = syscall.EINTR; errno == syscall.EINTR; {
		n, _, errno = syscall.RawSyscall6(unix.SYS_RECVFROM, s.sock, uintptr(unsafe.Pointer(&s.action)), 1, unix.MSG_PEEK, 0, 0)
	}
	if n == 1 {
		s.setActions(actionDefault)
		_, _, _ = syscall.RawSyscall6(unix.SYS_EXECVE,
			uintptr(unsafe.Pointer(s.path)), uintptr(unsafe.Pointer(&s.argv[0])), uintptr(unsafe.Pointer(&s.env[0])), 0, 0, 0)
	}
	for {
		_, _, _ = syscall.RawSyscall6(unix.SYS_EXIT_GROUP, CodeNotExecutable, 0, 0, 0, 0, 0)
	}
}

// keepFiles leaves the descriptors that an exec would leave. A copy of the wrapper's connections would hide its end.
//
//go:nosplit
//go:norace
func (s *sleeper) keepFiles() {
	for fd := range uintptr(len(s.files)) {
		if s.files[fd] != fd {
			_, _, _ = syscall.RawSyscall6(unix.SYS_DUP3, s.files[fd], fd, 0, 0, 0, 0)
		}
	}
	for fd := uintptr(len(s.files)); fd <= s.lastFD; fd++ {
		flags, _, errno := syscall.RawSyscall6(unix.SYS_FCNTL, fd, unix.F_GETFD, 0, 0, 0, 0)
		if errno == 0 && flags&unix.FD_CLOEXEC != 0 {
			_, _, _ = syscall.RawSyscall6(unix.SYS_CLOSE, fd, 0, 0, 0, 0, 0)
		}
	}
}

// rename makes ps and pkill see a shepherd, and no second wrapper.
//
//go:nosplit
//go:norace
//go:nocheckptr
func (s *sleeper) rename() {
	_, _, _ = syscall.RawSyscall6(unix.SYS_PRCTL, unix.PR_SET_NAME, uintptr(unsafe.Pointer(s.name)), 0, 0, 0, 0)
	for i := range s.title {
		s.title[i] = 0
		if i < len(procfs.ShepherdName) && i+1 < len(s.title) {
			s.title[i] = procfs.ShepherdName[i]
		}
	}
}

// setActions replaces the handlers of the runtime. An ignored signal stays ignored, and the terminal can
// still stop the process.
//
//go:nosplit
//go:norace
//go:nocheckptr
func (s *sleeper) setActions(action uint64) {
	for sig := syscall.Signal(1); sig <= lastSignal; sig++ {
		bit := uint64(1) << uint(sig-1)
		if action == actionIgnore { // this is the first call
			s.action[0] = actionDefault
			_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), 0, uintptr(unsafe.Pointer(&s.action)), 8, 0, 0)
			if s.action[0] == actionIgnore {
				s.ignored |= bit
			}
		}
		s.action = [4]uint64{action}
		if sig == syscall.SIGTSTP || sig == syscall.SIGTTIN || sig == syscall.SIGTTOU {
			s.action[0] = actionDefault
		}
		if s.ignored&bit == 0 {
			_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(&s.action)), 0, 8, 0, 0)
		}
	}
}
