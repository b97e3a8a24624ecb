package freezer

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	guardName    = "freezer-guard"
	launcherName = "freezer-launch"
	// guardSocket is the descriptor of the socket in a guard or a keeper.
	guardSocket = 3
)

// AtGuard must be the first call in main of a program that uses this package. In a guard
// process, in the launcher that starts it, and in the process that runs its hooks, AtGuard does not return.
func AtGuard() {
	if len(os.Args) != 1 {
		return
	}
	switch strings.TrimRight(os.Args[0], " ") {
	case launcherName:
		os.Exit(launch())
	case keeperName:
		os.Exit(keeperMain())
	case guardName:
		if len(os.Args[0]) == titleRoom {
			os.Exit(guardMain())
		}
	}
}

// guardArgument is the first argument (argv[0]) of a guard. Its blanks leave room for the title
// that ps shows.
func guardArgument() string { return guardName + strings.Repeat(" ", titleRoom-len(guardName)) }

// startGuard starts this program as a guard, and returns our end of the guard's socket. It uses
// a double fork: a short-lived launcher starts the guard in a new session, and exits. The guard
// is then no longer our descendant, unless we are a subreaper. So it is safe from a program that
// kills or stops our process tree.
func startGuard(dir string) (*packets, error) {
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer unix.Close(theirs)
	if err := startLauncher(dir, theirs); err != nil {
		ours.close()
		return nil, fmt.Errorf("start a guard: %w", err)
	}
	return ours, nil
}

// socketPair makes a connection to a process that is about to start.
func socketPair() (ours *packets, theirs int, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, -1, fmt.Errorf("create a socket for a guard: %w", err)
	}
	ours, err = newPackets(pair[0])
	if err != nil {
		_ = unix.Close(pair[1])
		return nil, -1, err
	}
	return ours, pair[1], nil
}

func startLauncher(dir string, sock int) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer null.Close()
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, dirVariable+"=") })
	pid, err := syscall.ForkExec("/proc/self/exe", []string{launcherName}, &syscall.ProcAttr{
		Env:   append(env, dirVariable+"="+dir),
		Files: []uintptr{null.Fd(), null.Fd(), null.Fd(), uintptr(sock)},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return err
	}
	var status syscall.WaitStatus
	for {
		_, err := syscall.Wait4(pid, &status, 0, nil)
		if err == syscall.EINTR {
			continue
		}
		switch {
		case err == syscall.ECHILD: // another part of this program has reaped it
			return nil
		case err != nil:
			return err
		case status.Signaled():
			return fmt.Errorf("the process that launches it was killed by signal %d", status.Signal())
		case status.ExitStatus() > launchFailed:
			return syscall.Errno(status.ExitStatus() - launchFailed)
		case status.ExitStatus() != 0: // the Go runtime also exits by itself if it cannot get memory or threads
			return fmt.Errorf("the process that launches it exited with status %d", status.ExitStatus())
		}
		return nil
	}
}

// launchFailed is added to an errno to make the launcher's exit status.
const launchFailed = 100

// launch is the main function of the launcher: see startGuard. It starts the guard, and returns
// the launcher's exit status.
func launch() int {
	_, err := syscall.ForkExec("/proc/self/exe", []string{guardArgument()}, &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2, guardSocket},
		Sys:   &syscall.SysProcAttr{Setsid: true},
	})
	if errno := syscall.Errno(0); errors.As(err, &errno) {
		return launchFailed + int(errno)
	}
	return 0
}
