// Package reexec starts this program again, as a helper that outlives it.
//
// A helper must not be a child of its caller. The caller may become a shell, which does not expect a child that
// it has not started, and whoever kills or stops the caller's process tree must miss the helper. So [Detach]
// forks twice: a launcher starts the helper, and exits. Go cannot fork without exec, so the launcher is this
// program too.
package reexec

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/threads"
)

const (
	// FirstFile is the descriptor of Helper.Files[0] in the helper.
	FirstFile = 3

	// launcherName is argv[0] of the launcher. The number of descriptors and the helper's argv follow.
	launcherName = "helper-launch"
	// launchFailed is added to an errno to make the launcher's exit status.
	launchFailed = 100
)

// Helper describes a process for [Detach]. It gets no descriptors but Stderr and Files.
type Helper struct {
	Argv   []string
	Env    []string
	Dir    string    // "" for ours
	Stderr *os.File  // nil for the null device, which the other standard streams always are
	Files  []uintptr // its descriptors from FirstFile on
}

// Detach starts a helper in a session of its own, and returns when it has been executed. It is not our
// descendant, unless we are a subreaper. The program must call [AtLauncher].
func Detach(h Helper) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer null.Close()
	files := append([]uintptr{null.Fd(), null.Fd(), null.Fd()}, h.Files...)
	if h.Stderr != nil {
		files[2] = h.Stderr.Fd()
	}
	pid, err := start(append([]string{launcherName, strconv.Itoa(len(files))}, h.Argv...), h.Env, h.Dir, files)
	if err != nil {
		return err
	}
	return awaitLauncher(pid)
}

func start(argv, env []string, dir string, files []uintptr) (pid int, err error) {
	return syscall.ForkExec(Program, argv, &syscall.ProcAttr{Dir: dir, Env: env, Files: files, Sys: &syscall.SysProcAttr{Setsid: true}})
}

func awaitLauncher(pid int) error {
	for {
		var status syscall.WaitStatus
		_, err := syscall.Wait4(pid, &status, 0, nil)
		switch {
		case err == syscall.EINTR:
			continue
		case err == syscall.ECHILD: // it has been reaped elsewhere; a missing helper shows when its files close
			return nil
		case err != nil:
			return err
		case status.Signaled():
			return fmt.Errorf("the process that launches it was killed by signal %d", status.Signal())
		case status.ExitStatus() > launchFailed:
			return syscall.Errno(status.ExitStatus() - launchFailed)
		case status.ExitStatus() == threads.ExitStatus:
			return syscall.EAGAIN // as if the limit of tasks had refused the fork
		case status.ExitStatus() != 0: // the Go runtime also exits by itself if it cannot get memory or threads
			return fmt.Errorf("the process that launches it exited with status %d", status.ExitStatus())
		}
		return nil
	}
}

// AtLauncher must be called at the start of main. In a launcher, it starts the helper and does not return.
func AtLauncher() {
	if len(os.Args) < 3 || os.Args[0] != launcherName {
		return
	}
	n, err := strconv.ParseUint(os.Args[1], 10, 8)
	if err != nil || n < FirstFile {
		return
	}
	err = launch(int(n), os.Args[2:])
	errno, isErrno := errors.AsType[syscall.Errno](err)
	switch {
	case isErrno:
		os.Exit(launchFailed + int(errno))
	case err != nil:
		os.Exit(1)
	}
	os.Exit(0)
}

// launch passes on the first n descriptors. It drops those that the caller has inherited: the reader of such a
// pipe would wait for the helper's end.
func launch(n int, argv []string) error {
	open, err := descriptors(n - 1)
	if err != nil {
		return err
	}
	for _, fd := range open {
		if fd >= n {
			syscall.CloseOnExec(fd)
		}
	}
	files := make([]uintptr, n)
	for i := range files {
		files[i] = uintptr(i)
	}
	_, err = start(argv, os.Environ(), "", files)
	return err
}
