package apart

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// script is a list of system calls that a new process makes before it executes a program. Only a process
// with one thread can enter a time namespace, and a Go program always has several. So the parent
// prepares all calls with their arguments, and the child runs nothing else.
type script struct {
	namespaces uintptr // flags of clone(2)
	calls      []call
	pinned     runtime.Pinner // the memory that the arguments point to
	err        error          // the first argument that could not be prepared
}

type call struct {
	doing  string // for the error
	number uintptr
	args   [6]uintptr
	opens  bool // the result is a descriptor
	onFile bool // the first argument is the last such descriptor
}

func (s *script) add(doing string, number uintptr, args ...uintptr) *call {
	c := call{doing: doing, number: number}
	copy(c.args[:], args)
	s.calls = append(s.calls, c)
	return &s.calls[len(s.calls)-1]
}

// addOnFile adds a call on the file that the script has opened last.
func (s *script) addOnFile(doing string, number uintptr, args ...uintptr) {
	s.add(doing, number, append([]uintptr{0}, args...)...).onFile = true
}

// address makes an argument that stays valid until the process has started.
func address[T any](s *script, p *T) uintptr {
	s.pinned.Pin(p)
	return uintptr(unsafe.Pointer(p))
}

func (s *script) text(text string) uintptr {
	data, err := syscall.ByteSliceFromString(text)
	if err != nil {
		s.err = cmp.Or(s.err, err)
		return 0
	}
	return address(s, &data[0])
}

func (s *script) texts(texts []string) uintptr {
	list := make([]uintptr, len(texts)+1) // the last one stays NULL
	for i, text := range texts {
		list[i] = s.text(text)
	}
	return address(s, &list[0])
}

func (s *script) open(path string, flags uintptr) {
	s.add("open "+path, unix.SYS_OPENAT, 0, s.text(path), flags|unix.O_CLOEXEC).opens = true // the path is absolute
}

func (s *script) write(path, text string) {
	s.open(path, unix.O_WRONLY)
	s.addOnFile("write "+path, unix.SYS_WRITE, s.text(text), uintptr(len(text)))
}

// keepCapability drops all other capabilities, and lets programs inherit this one (capabilities(7)).
func (s *script) keepCapability(capability uintptr) {
	var sets [2]unix.CapUserData
	bit := uint32(1) << (capability % 32)
	sets[capability/32] = unix.CapUserData{Effective: bit, Permitted: bit, Inheritable: bit}
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	s.add("drop capabilities", unix.SYS_CAPSET, address(s, &header), address(s, &sets))
	s.add("keep a capability", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, capability)
}

const (
	lastSignal = 64
	sigsetSize = 8
)

// execute adds the calls that end the script with a program. The child begins with all signals blocked.
// It removes Go's handlers before it unblocks them.
func (s *script) execute(path string, argv, env []string) {
	zeros := address(s, new([4]uint64)) // both SIG_DFL as a struct kernel_sigaction, and an empty set
	for sig := syscall.Signal(1); sig <= lastSignal; sig++ {
		fixed := sig == syscall.SIGKILL || sig == syscall.SIGSTOP
		if !fixed && !signal.Ignored(sig) {
			s.add("reset a signal", unix.SYS_RT_SIGACTION, uintptr(sig), zeros, 0, sigsetSize)
		}
	}
	s.add("unblock signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, zeros, 0, sigsetSize)
	s.add("execute "+path, unix.SYS_EXECVE, s.text(path), s.texts(argv), s.texts(env))
}

// failure is what the child writes to its parent if a call fails.
type failure struct{ Index, Errno uint32 }

// cloneArgs is the first version of struct clone_args of clone(2).
type cloneArgs struct {
	flags, pidfd, childTID, parentTID, exitSignal, stack, stackSize, tls uint64
}

// start runs the script in a new process. It returns when that has executed a program, or has ended.
func (s *script) start() (pid int, err error) {
	defer s.pinned.Unpin()
	if s.err != nil {
		return 0, s.err
	}
	failures, theirs, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer failures.Close()
	syscall.ForkLock.Lock()
	runtime.LockOSThread()
	child, errno := forkAndRun(&cloneArgs{flags: uint64(s.namespaces), exitSignal: uint64(unix.SIGCHLD)}, s.calls, theirs.Fd(), new(failure))
	runtime.UnlockOSThread()
	syscall.ForkLock.Unlock()
	_ = theirs.Close()
	if errno == unix.ENOSPC { // its usual text would send the user to the disks
		return 0, errors.New("make namespaces: a limit in /proc/sys/user is 0, or is reached")
	}
	if errno != 0 {
		return 0, fmt.Errorf("make namespaces: %w", errno)
	}
	var f failure
	err = binary.Read(failures, binary.NativeEndian, &f)
	if errors.Is(err, io.EOF) {
		return int(child), nil
	}
	_ = unix.Kill(int(child), unix.SIGKILL)
	reap(int(child))
	if err != nil {
		return 0, err
	}
	return 0, fmt.Errorf("%s: %w", s.calls[f.Index].doing, syscall.Errno(f.Errno))
}

func reap(pid int) {
	for {
		_, err := unix.Wait4(pid, nil, 0, nil)
		if err != unix.EINTR {
			return
		}
	}
}

// forkAndRun returns only in the parent. The child has no Go runtime, so it must not allocate, grow its
// stack or run a signal handler.
//
//go:norace
//go:noinline
func forkAndRun(args *cloneArgs, calls []call, failures uintptr, f *failure) (pid uintptr, errno syscall.Errno) {
	all, before := ^uint64(0), uint64(0)
	_, _, errno = syscall.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&all)), uintptr(unsafe.Pointer(&before)), sigsetSize, 0, 0)
	if errno != 0 {
		return 0, errno
	}
	pid, _, errno = syscall.RawSyscall(unix.SYS_CLONE3, uintptr(unsafe.Pointer(args)), unsafe.Sizeof(*args), 0)
	if errno != 0 || pid != 0 {
		_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&before)), 0, sigsetSize, 0, 0)
		return pid, errno
	}
	var file, result uintptr
	for i := range calls {
		c := &calls[i]
		if c.onFile {
			c.args[0] = file
		}
		result, _, errno = syscall.RawSyscall6(c.number, c.args[0], c.args[1], c.args[2], c.args[3], c.args[4], c.args[5])
		if errno != 0 {
			f.Index, f.Errno = uint32(i), uint32(errno)
			_, _, _ = syscall.RawSyscall(unix.SYS_WRITE, failures, uintptr(unsafe.Pointer(f)), unsafe.Sizeof(*f))
			break
		}
		if c.opens {
			file = result
		}
	}
	for {
		_, _, _ = syscall.RawSyscall(unix.SYS_EXIT_GROUP, 0, 0, 0)
	}
}
