package run

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// Prefix is the beginning of the name of everything that a run creates outside its namespaces.
const Prefix = "jx-"

// insideVar names the variable that tells the program inside the sandbox which directory to
// use.
const insideVar = "JX_SANDBOX"

// stopTime is how long the program inside the sandbox may take to end after SIGTERM.
const stopTime = 20 * time.Second

// Inside says whether this process is in a sandbox.
func Inside() bool { return os.Getenv(insideVar) != "" }

// Alive says whether a process runs in the sandbox with that directory.
func Alive(dir string) bool {
	paths, _ := filepath.Glob("/proc/[0-9]*/environ") // the pattern is valid
	for _, p := range paths {
		b, err := os.ReadFile(p)
		if err == nil && slices.Contains(strings.Split(string(b), "\x00"), insideVar+"="+dir) {
			return true
		}
	}
	return false
}

// Sandbox runs this program again, with other arguments, in new network, mount and pid
// namespaces. The program's output goes to the writer out. Sandbox returns its exit status.
func Sandbox(out io.Writer, args ...string) (int, error) {
	if os.Geteuid() != 0 {
		return 0, errors.New("a run makes namespaces and file systems, for which it must be root")
	}
	dir, err := os.MkdirTemp("", Prefix)
	if err != nil {
		return 0, fmt.Errorf("make a sandbox: %w", err)
	}
	defer os.Remove(dir) // empty, since the sandbox had its files on its own tmpfs
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("make a sandbox: %w", err)
	}
	reports, reportsEnd := os.NewFile(uintptr(ends[0]), "reports"), os.NewFile(uintptr(ends[1]), "reports")
	defer reports.Close()

	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(proc.Environ(), insideVar+"="+dir)
	cmd.Stdout, cmd.Stderr = out, out
	cmd.ExtraFiles = []*os.File{reportsEnd}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWNS,
		Pdeathsig:  syscall.SIGKILL,
		Setpgid:    true, // Ctrl-C reaches only this process, which then sends SIGTERM
	}
	// The kernel sends Pdeathsig when the thread that started the process ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	defer signal.Stop(signals)
	err = cmd.Start()
	_ = reportsEnd.Close()
	if err != nil {
		return 0, fmt.Errorf("make a sandbox: %w", err)
	}

	thawed := make(chan struct{})
	go func() {
		defer close(thawed)
		thawOnExit(reports, cmd.Process.Pid)
	}()
	waited := make(chan error, 1)
	go func() { waited <- cmd.Wait() }()
	for running := true; running; {
		select {
		case <-signals:
			_ = cmd.Process.Signal(syscall.SIGTERM)
			time.AfterFunc(stopTime, func() { _ = cmd.Process.Kill() })
		case err = <-waited:
			running = false
		}
	}
	<-thawed
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		return 0, err
	}
	if s := cmd.ProcessState; !s.Exited() {
		return 0, fmt.Errorf("the sandbox ended early: %v", s)
	}
	return cmd.ProcessState.ExitCode(), nil
}

// thawOnExit thaws the file systems that the sandbox leaves frozen. Otherwise they would stay
// frozen for ever, and keep their loop devices.
//
// The parameter reports is a socket. The sandbox announces each freeze and thaw on it, and waits for
// a one-byte answer. It must wait, because thawOnExit can open a file system only while the sandbox
// lives.
//
// thawOnExit holds a descriptor of each frozen file system, and thaws them all when the socket
// closes. The socket closes when the sandbox's first process exits. Waiting for that process with
// wait(2) would hang: the kernel first waits for all other processes of the sandbox, and a node that
// is blocked on a frozen disk cannot die before the thaw.
func thawOnExit(reports io.ReadWriter, pid int) {
	open := map[string]*os.File{}
	lines := bufio.NewScanner(reports)
	for lines.Scan() {
		what, dir, _ := strings.Cut(lines.Text(), " ")
		if f := open[dir]; f != nil {
			_ = f.Close()
			delete(open, dir)
		}
		if what == "freeze" {
			if f, err := os.Open(filepath.Join(fmt.Sprintf("/proc/%d/root", pid), dir)); err == nil {
				open[dir] = f
			}
		}
		_, _ = reports.Write([]byte{0}) // fails if the sandbox has ended
	}
	for _, f := range open {
		_ = unix.IoctlSetInt(int(f.Fd()), IoctlThaw, 0) // fails if it has been thawed already
		_ = f.Close()
	}
}

// IoctlThaw is FITHAW of linux/fs.h.
const IoctlThaw = 0xc0045878

// reportFD is the descriptor on which the program inside the sandbox reports the file systems
// that it freezes.
const reportFD = 3

// Enter prepares the sandbox from inside. It returns the sandbox's directory, which is a tmpfs,
// and a function that must be called before a file system is frozen, and after it is thawed.
func Enter() (dir string, freezing func(dir string, frozen bool), err error) {
	dir = os.Getenv(insideVar)
	if os.Getpid() != 1 || dir == "" {
		return "", nil, errors.New("not in a sandbox")
	}
	err = errors.Join(
		unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
		unix.Mount("proc", "/proc", "proc", 0, ""),
		unix.Mount("jx", dir, "tmpfs", 0, "size=2g,mode=700"),
		// A node may run in a mount namespace of its own. With a shared mount, the node also sees
		// file systems that are mounted below dir later.
		unix.Mount("", dir, "", unix.MS_SHARED, ""),
	)
	if err != nil {
		return "", nil, fmt.Errorf("prepare the sandbox: %w", err)
	}
	var oneReport sync.Mutex // keeps a caller from reading the answer to another caller
	reports := os.NewFile(reportFD, "reports")
	unix.CloseOnExec(reportFD)
	freezing = func(dir string, frozen bool) {
		what := "thaw"
		if frozen {
			what = "freeze"
		}
		oneReport.Lock()
		defer oneReport.Unlock()
		// These calls fail only if the parent has ended. Pdeathsig then kills this process too.
		_, _ = fmt.Fprintf(reports, "%s %s\n", what, dir)
		_, _ = reports.Read(make([]byte, 1))
	}
	return dir, freezing, nil
}
