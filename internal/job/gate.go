package job

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
)

// This file implements the gate. The caller may need the command's pid before the command runs, for
// example to spare it in a freeze. The process is a child that runs this same program again, and
// waits on a socket. When we tell it to, it executes the command, and keeps its pid. If we die
// first, the socket closes and the child exits.
//
// The messages are:
//
//  1. We send a list of fields, each with a zero byte at its end. The first one is the mask of
//     the signals to ignore, in hexadecimal. The next ones are the variables to set
//     (NAME=VALUE) or to unset (NAME). An empty field ends the list. If that field never
//     arrives, the child does not execute the command. A descriptor that the command is to
//     inherit is sent with the first byte.
//  2. The child has ignored signals while it waited. Now it restores their normal effect, and
//     then sends one byte.
//  3. We pass on the signals that we have received and not handled yet (see Job.takeOver). Then we
//     send the byte back, and the child executes the command.
//  4. If exec fails, the child sends the errno, and exits when we close the socket. If exec
//     succeeds, the socket closes.

// gateName is the name (argv[0]) of a process that waits at the gate.
const gateName = "job-gate"

// maxOpening is the largest size of message 1 above, in bytes. The kernel allows an
// environment of at most 6 MiB (execve(2)).
const maxOpening = 8 << 20

// firstInherited is the lowest number of the descriptors that commands inherit from us. It is
// high, because scripts use the low numbers themselves. But Linux starts a process with room for 64
// descriptors, and a process with threads waits some milliseconds for more (expand_fdtable in fs/file.c).
const firstInherited = 51

// AtGate must be the first call in main of a program that uses this package. The package starts its
// helper processes by running the same program again. In such a process, AtGate runs the helper and
// does not return.
func AtGate() {
	reexec.AtLauncher()
	if len(os.Args) < 3 {
		return
	}
	name, args := os.Args[0], os.Args[1:]
	sock, err := strconv.Atoi(args[0])
	if err != nil || sock < 3 {
		return
	}
	switch {
	case name == gateName && len(args) >= 4:
		parent, err := strconv.Atoi(args[1])
		if err != nil {
			return
		}
		os.Exit(waitAtGate(sock, parent, args[2], args[3:]))
	case name == procfs.DecoyName:
		os.Exit(decoyMain(sock, args[1]))
	default:
		atHelper(name, sock, args[1])
	}
}

// waitAtGate is the main function of the child. It writes errors to the socket, and its exit
// status has no meaning.
func waitAtGate(sock, parent int, path string, argv []string) int {
	unix.CloseOnExec(sock)
	// The kernel must kill the command when the parent dies. The parent-death signal is a per-thread
	// setting (prctl(2)). Setting it at the fork would cover only the first thread, and Go may call
	// exec on another one. So set it here, on the thread that executes the command.
	runtime.LockOSThread()
	err := dieWithParent()
	if err != nil {
		return reportError(sock, err)
	}
	if unix.Getppid() != parent {
		return 0 // the parent died before dieWithParent took effect
	}
	// While this process waits, it ignores signals such as SIGINT to the process group: the parent
	// gets them too, and decides what to do. Stop signals, such as Ctrl-Z, still stop this process.
	dropped := slices.Collect(forwarded())
	for _, s := range dropped {
		setAction(s, actionIgnore)
	}
	ignore, changes, inherited, ok := readOpening(sock)
	if !ok {
		return 0
	}
	for _, s := range dropped { // from here on, signals have the same effect on us as on the command
		setAction(s, actionDefault)
	}
	ignoreMask(ignore)
	var ready [1]byte
	_, err = syscall.Write(sock, ready[:])
	if err != nil {
		return 0
	}
	n, _, err := receive(sock, ready[:])
	if n == 0 || err != nil {
		return 0
	}
	code := reportError(sock, execute(path, argv, changes, inherited))
	// Stay alive for Job.openOrUndo. After the shutdown, the parent reads the end of the message.
	err = unix.Shutdown(sock, unix.SHUT_WR)
	if err == nil {
		_, _, _ = receive(sock, ready[:])
	}
	return code
}

// execute executes a command in this process. It returns only with an error.
func execute(path string, argv, changes []string, inherited int) error {
	if inherited >= 0 {
		_, err := inheritable(inherited)
		if err != nil {
			return err
		}
	}
	env := changeEnviron(os.Environ(), changes)
	err := syscall.Exec(path, argv, env)
	if err == syscall.ENOEXEC {
		// Run a script without a #! line with the shell, as execvp(3) does.
		err = syscall.Exec("/bin/sh", append([]string{"/bin/sh", path}, argv[1:]...), env)
	}
	return err
}

// Replace executes the command in this process. The last two parameters have the same meaning as for
// [Job.Open]. It returns only with an error, a [StartError].
func Replace(argv, changes []string, inherited *os.File) error {
	inheritIgnored()
	if len(argv) == 0 || argv[0] == "" {
		return &StartError{Err: errors.New("empty command")}
	}
	path, err := lookPath(argv)
	if err != nil {
		return err
	}
	fd := -1
	if inherited != nil {
		fd = int(inherited.Fd())
	}
	return startError(argv, execute(path, argv, changes, fd))
}

// reportError sends the errno of err to the parent, and returns an exit status.
func reportError(sock int, err error) int {
	errno := syscall.Errno(0)
	if !errors.As(err, &errno) {
		errno = syscall.EIO
	}
	_, _ = syscall.Write(sock, strconv.AppendInt(nil, int64(errno), 10))
	return CodeNotExecutable
}

// readOpening reads the parent's first message (step 1 above). ok is false if the parent ended
// before it had sent the whole message, or if the message is invalid.
func readOpening(sock int) (ignore uint64, changes []string, inherited int, ok bool) {
	inherited = -1
	var text []byte
	buf := make([]byte, 64<<10)
	for !bytes.HasSuffix(text, []byte{0, 0}) {
		n, fd, err := receive(sock, buf)
		if err != nil || n == 0 || len(text)+n > maxOpening {
			return 0, nil, -1, false
		}
		inherited = max(inherited, fd)
		text = append(text, buf[:n]...)
	}
	fields := strings.Split(strings.TrimSuffix(string(text), "\x00\x00"), "\x00")
	ignore, err := strconv.ParseUint(fields[0], 16, 64)
	return ignore, fields[1:], inherited, err == nil
}

// changeEnviron applies changes to env: NAME=VALUE sets a variable, and NAME unsets it.
func changeEnviron(env, changes []string) []string {
	for _, c := range changes {
		name, _, set := strings.Cut(c, "=")
		env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, name+"=") })
		if set {
			env = append(env, c)
		}
	}
	return env
}

// renamePID returns the changes to our environment that name the command wherever systemd has named
// the wrapper. Otherwise a service would ignore its sockets and its watchdog: see sd_listen_fds(3)
// and sd_watchdog_enabled(3).
func renamePID(wrapper, command int) (changes []string) {
	for _, name := range []string{"LISTEN_PID", "WATCHDOG_PID"} {
		if os.Getenv(name) == strconv.Itoa(wrapper) {
			changes = append(changes, name+"="+strconv.Itoa(command))
		}
	}
	return changes
}

// inheritable copies a descriptor to one that child processes inherit. The copy gets a high
// number if the limit on open files allows it.
func inheritable(fd int) (int, error) {
	for _, from := range []int{firstInherited, firstInherited / 2, 10} {
		high, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD, from)
		if err == nil {
			return high, nil
		}
	}
	return unix.FcntlInt(uintptr(fd), unix.F_DUPFD, 3)
}

// openGate lets the child execute the command, and returns the error of exec. It calls takeOver
// between steps 2 and 3 above, when the child no longer ignores signals but has not executed the
// command yet.
func openGate(gate *os.File, changes []string, inherited *os.File, takeOver func()) error {
	var text bytes.Buffer
	fmt.Fprintf(&text, "%x\x00", ignored())
	for _, c := range changes {
		if c == "" || strings.Contains(c, "\x00") {
			return fmt.Errorf("%q cannot be an environment variable", c)
		}
		text.WriteString(c + "\x00")
	}
	text.WriteByte(0)
	err := send(gate, text.Bytes(), inherited)
	if err != nil {
		return gateEnded(err)
	}
	var ready [1]byte
	_, err = io.ReadFull(gate, ready[:])
	if err != nil {
		return gateEnded(err)
	}
	takeOver()
	_, err = gate.Write(ready[:])
	if err != nil {
		return gateEnded(err)
	}
	answer, err := io.ReadAll(io.LimitReader(gate, 16))
	if err != nil {
		return gateEnded(err)
	}
	if len(answer) == 0 {
		return nil
	}
	errno, err := strconv.Atoi(string(answer))
	if err != nil || errno <= 0 {
		return gateEnded(fmt.Errorf("it sent %q", answer))
	}
	return syscall.Errno(errno)
}

// ErrGateEnded is wrapped by the error of [Job.Open] if the process that waited to execute the
// command has ended, for example because it was killed.
var ErrGateEnded = errors.New("the process that waited to execute the command has ended")

func gateEnded(err error) error { return fmt.Errorf("%w: %w", ErrGateEnded, err) }

// forkGate starts the process that waits at the gate. It inherits the socket sock.
func forkGate(sock int, path string, argv []string, files []uintptr) (pid int, err error) {
	argv = append([]string{gateName, strconv.Itoa(sock), strconv.Itoa(os.Getpid()), path}, argv...)
	return syscall.ForkExec(reexec.Program, argv, &syscall.ProcAttr{Env: os.Environ(), Files: files})
}
