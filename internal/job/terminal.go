package job

import "golang.org/x/sys/unix"

// orphanedGroup reports whether our parent is outside our session, or inside our process group.
// In both cases, the parent is not a shell that runs us as a job.
func orphanedGroup() bool {
	parent := unix.Getppid()
	psid, err := unix.Getsid(parent)
	if err != nil {
		return true
	}
	sid, err := unix.Getsid(0)
	if err != nil || sid != psid {
		return true
	}
	pgrp, err := unix.Getpgid(parent)
	return err != nil || pgrp == unix.Getpgrp()
}

// inOurGroup reports whether a process is in the process group of this process.
func inOurGroup(pid int) bool {
	pgrp, err := unix.Getpgid(pid)
	return err == nil && pgrp == unix.Getpgrp()
}

// HasTerminal reports whether this process has a controlling terminal.
func HasTerminal() bool { return withTerminal(func(int) {}) }

// foregroundGroup returns the process group that has the terminal, or 0.
func foregroundGroup() (group int) {
	withTerminal(func(fd int) { group, _ = unix.IoctlGetInt(fd, unix.TIOCGPGRP) })
	return group
}

// passTerminal gives the terminal to another group, if our group has it.
func passTerminal(group int) {
	if foregroundGroup() == unix.Getpgrp() {
		withTerminal(func(fd int) { _ = unix.IoctlSetPointerInt(fd, unix.TIOCSPGRP, group) })
	}
}

// withTerminal calls f with the controlling terminal, if there is one. It opens /dev/tty, because
// standard input may be something else.
func withTerminal(f func(fd int)) bool {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err == unix.EIO { // older versions of gVisor lack that device
		fd, err = standardTerminal()
	}
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	f(fd)
	return true
}

// standardTerminal returns a copy of a standard descriptor that leads to the controlling terminal.
func standardTerminal() (fd int, err error) {
	for fd := range 3 {
		_, err = unix.IoctlGetInt(fd, unix.TIOCGPGRP)
		if err == nil {
			return unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		}
	}
	return -1, err
}
