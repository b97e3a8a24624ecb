package job

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Spawn starts a command as the leader of a session of its own, without a terminal. Its
// descriptors 0 to 2 are the given files. It also inherits all other descriptors that are not
// close-on-exec. The command is killed when the calling thread ends, so the caller must stay
// on one thread (runtime.LockOSThread). The error is a [StartError].
func Spawn(argv []string, files [3]*os.File) (pid int, err error) {
	path, err := lookPath(argv)
	if err != nil {
		return 0, err
	}
	attr := &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{files[0].Fd(), files[1].Fd(), files[2].Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL},
	}
	pid, err = forkCommand(path, argv, attr)
	if err != nil {
		return 0, startError(argv, err)
	}
	return pid, nil
}

// forkCommand is syscall.ForkExec, but runs a script without a #! line with the shell, as execvp(3) does.
func forkCommand(path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	pid, err = syscall.ForkExec(path, argv, attr)
	if err == syscall.ENOEXEC {
		pid, err = syscall.ForkExec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), attr)
	}
	return pid, err
}

// EndBy kills this process with sig, so that our parent sees the same status as if it had run the
// command itself. It disables core dumps, because a dump of this process would be useless. The
// first process of a pid namespace cannot end itself with a signal (pid_namespaces(7)), so it exits
// with 128+sig instead.
func EndBy(sig syscall.Signal) {
	if os.Getpid() == 1 {
		os.Exit(128 + int(sig))
	}
	_ = unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{})
	setAction(sig, actionDefault)
	_ = unix.Kill(os.Getpid(), sig)
	for {
		_ = unix.Pause()
	}
}

// setAction sets the action for a signal with a raw rt_sigaction(2), so the Go runtime no longer
// handles the signal. signal.Reset would leave the runtime's own handlers in place, which print all
// goroutines for SIGABRT and similar signals. signal.Notify and signal.Reset are also slower: for
// each signal that they change, they wait for another thread.
func setAction(sig syscall.Signal, action uint64) {
	kernelAction := [4]uint64{action} // struct kernel_sigaction
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), uintptr(unsafe.Pointer(&kernelAction)), 0, 8, 0, 0)
}

// actionOf returns the kernel's action for a signal.
func actionOf(sig syscall.Signal) uint64 {
	var kernelAction [4]uint64
	_, _, _ = syscall.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig), 0, uintptr(unsafe.Pointer(&kernelAction)), 8, 0, 0)
	return kernelAction[0]
}

// atHelper does nothing, because only the BSDs run this program as a sentinel or a tether.
func atHelper(string, int, string) {}
