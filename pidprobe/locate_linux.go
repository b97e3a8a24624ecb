package pidprobe

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// These are variables so that tests can make them fail.
var (
	statNamespace = unix.Stat
	readStatus    = os.ReadFile
)

// Locate finds a process by its pid in a pid namespace below ours, such as a container's. p.PID is
// the pid inside the container, and the result has the pid in our namespace.
//
// The caller names the container's namespace by its inode number. Inside the container, [Here]
// returns "BOOTID/INODE": pass the INODE part.
//
// The error is [ErrDead] if no process of the container has the pid p.PID, and [ErrUnsure] if
// Locate cannot tell.
func Locate(p Process, namespace string) (Process, error) {
	switch {
	case p.PID < 1:
		return p, ErrPID
	case p.ofAnotherBoot():
		return p, ErrDead
	case !ownProc():
		return p, fmt.Errorf("%w: /proc belongs to another pid namespace", ErrUnsure)
	}
	dir, err := os.Open("/proc")
	if err != nil {
		return p, fmt.Errorf("%w: %w", ErrUnsure, err)
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return p, fmt.Errorf("%w: %w", ErrUnsure, err)
	}
	inner := strconv.Itoa(int(p.PID))
	var likely []Process // these have the right inner pid and start time, but their namespace is unreadable
	_, err = os.ReadFile("/proc/1/status")
	doubt := err != nil // /proc hides processes of other users (proc(5), hidepid)
	unread := false     // the status of a process could not be read, so that process may be p
	for _, name := range names {
		pid, err := ParsePID(name)
		if err != nil {
			continue
		}
		var ns unix.Stat_t
		statErr := statNamespace("/proc/"+name+"/ns/pid", &ns) // readable only if we may trace the process
		if statErr == nil && strconv.FormatUint(ns.Ino, 10) != namespace || provesEnd(statErr) {
			continue
		}
		status, err := readStatus("/proc/" + name + "/status")
		if err != nil && !provesEnd(err) {
			unread = true
		}
		if err != nil || innermostPID(status) != inner {
			continue
		}
		found := Process{Host: p.Host, PID: pid, Boot: p.Boot}
		if st, ok := readStat(pid); ok {
			found.Start = st.start
		}
		// The pid counts as reused only if both start times are known.
		reused := p.Start != 0 && found.Start != 0 && found.Start != p.Start
		switch {
		case statErr == nil && reused && inOurTimeNamespace(name):
			return p, ErrDead
		case statErr == nil:
			return found, nil
		case p.Start != 0 && found.Start == p.Start:
			likely = append(likely, found)
		default:
			// The namespace is unreadable, and the start time is unknown or differs. The process
			// may still be p: in another time namespace, the same process has another start time.
			doubt = true
		}
	}
	switch {
	case len(likely) == 1 && !unread:
		return likely[0], nil
	case len(likely) > 1 || doubt || unread:
		return p, fmt.Errorf("%w: cannot tell which process has the pid %d in its pid namespace, or whether it has ended", ErrUnsure, p.PID)
	}
	return p, ErrDead
}

// provesEnd reports whether an error for a file in /proc/PID means that the process has ended.
// Other errors, such as EMFILE and ENOMEM, say nothing about the process.
func provesEnd(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH)
}

// inOurTimeNamespace reports whether a process is in our time namespace (time_namespaces(7)).
// Start times that were read in different time namespaces cannot be compared.
func inOurTimeNamespace(pid string) bool {
	var ours, its unix.Stat_t
	if err := unix.Stat("/proc/self/ns/time", &ours); err != nil {
		return err == unix.ENOENT // Linux before 5.6 has no time namespaces
	}
	return unix.Stat("/proc/"+pid+"/ns/time", &its) == nil && its.Ino == ours.Ino
}

// innermostPID returns the pid of a process in its own pid namespace: the last number of NSpid
// (proc_pid_status(5)). It is "" if the process is in our namespace.
func innermostPID(status []byte) string {
	for line := range bytes.Lines(status) {
		if numbers, ok := bytes.CutPrefix(line, []byte("NSpid:")); ok {
			if f := bytes.Fields(numbers); len(f) > 1 {
				return string(f[len(f)-1])
			}
		}
	}
	return ""
}
