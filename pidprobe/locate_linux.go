package pidprobe

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/ident"
	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// These are variables so that tests can make them fail.
var (
	readNamespace = procfs.Dir.Namespace
	readStatus    = procfs.Dir.Status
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
	pids, err := procfs.PIDs()
	if err != nil {
		return p, fmt.Errorf("%w: %w", ErrUnsure, err)
	}
	inner := strconv.Itoa(int(p.PID))
	var likely []Process // these have the right inner pid and start time, but their namespace is unreadable
	hides := procfs.HidesOthers()
	doubt := hides
	unread := false // the status of a process could not be read, so that process may be p
	for _, pid := range pids {
		dir := procfs.Of(pid)
		inode, nsErr := readNamespace(dir, "pid") // readable only if we may trace the process
		if nsErr == nil && strconv.FormatUint(inode, 10) != namespace || procfs.Gone(nsErr) {
			continue
		}
		numbers, err := readStatus(dir, "NSpid")
		if err != nil && !procfs.Gone(err) {
			unread = true
		}
		if err != nil || numbers != "" && innermostPID(numbers) != inner {
			continue
		}
		found := Process{Host: p.Host, PID: int32(pid), Boot: p.Boot}
		if st, ok := readStat(found.PID); ok {
			found.Start = st.start
		}
		// The pid counts as reused only if both start times are known.
		reused := ident.StartsDiffer(p.Start, found.Start)
		switch {
		case numbers == "":
			// Linux before 4.1 has no NSpid, and no time namespaces. So only the start time tells
			// processes apart, and a hidden process could have the same one.
			if !reused {
				likely = append(likely, found)
				unread = unread || hides || p.Start == 0 || found.Start == 0
			}
		case nsErr == nil && reused && inOurTimeNamespace(dir):
			return p, ErrDead
		case nsErr == nil:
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

// inOurTimeNamespace reports whether a process is in our time namespace (time_namespaces(7)).
// Start times that were read in different time namespaces cannot be compared.
func inOurTimeNamespace(process procfs.Dir) bool {
	ours, err := procfs.Self.Namespace("time")
	if err != nil {
		return err == unix.ENOENT // Linux before 5.6 has no time namespaces
	}
	its, err := process.Namespace("time")
	return err == nil && its == ours
}

// innermostPID returns the pid of a process in its own pid namespace: the last number of NSpid
// (proc_pid_status(5)). It is "" if the process is in our namespace.
func innermostPID(numbers string) string {
	if f := strings.Fields(numbers); len(f) > 1 {
		return f[len(f)-1]
	}
	return ""
}
