package pidprobe

import (
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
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
		return p, unsuref("/proc belongs to another pid namespace")
	}
	pids, err := procfs.PIDs()
	if err != nil {
		return p, unsuref("%v", err)
	}
	inner := strconv.Itoa(int(p.PID))
	var likely []Process // these have the right inner pid and start time, but their namespace is unreadable
	hides := procfs.HidesOthers()
	doubted := hides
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
		st, _ := readStat(found.PID)
		found.Start = st.start
		match := compareInside(p.Start, found.PID, st)
		certain := match == nil && p.Start != 0
		switch {
		case nsErr == nil && numbers != "" && (match == nil || match == errHidden):
			return found, nil
		case nsErr == nil && numbers != "":
			return p, match
		case match == ErrDead: // it is another process, in whichever namespace
		case numbers == "":
			// Linux before 4.1 has no NSpid. So only the start time tells processes apart, and a
			// hidden process could have the same one.
			likely = append(likely, found)
			unread = unread || hides || !certain
		case certain:
			likely = append(likely, found)
		default:
			doubted = true
		}
	}
	switch {
	case len(likely) == 1 && !unread:
		return likely[0], nil
	case hides:
		return p, unsuref("it runs in a container, and /proc hides the processes of other users")
	case len(likely) > 1 || doubted || unread:
		return p, unsuref("it runs in a container, and without CAP_SYS_PTRACE it cannot be told from a process with its pid in another one")
	}
	return p, ErrDead
}

// compareInside is Process.compare for a start time that was read in the container of the process pid. If
// the whole container has a shifted clock, its start times count by that clock.
func compareInside(start uint64, pid int32, st stat) error {
	if start != 0 && st.start == 0 {
		return errHidden
	}
	err := Process{PID: pid, Start: start}.compare(st)
	if err != errShifted {
		return err
	}
	shift, _ := procfs.Of(pid).ClockShift() // after an error, the doubt stays
	if withinATick(procfs.Unshift(start, shift), st.start) {
		return nil
	}
	return unsuref("it runs in a container, where a time namespace changes its start time")
}

// innermostPID returns the pid of a process in its own pid namespace: the last number of NSpid
// (proc_pid_status(5)). It is "" if the process is in our namespace.
func innermostPID(numbers string) string {
	if f := strings.Fields(numbers); len(f) > 1 {
		return f[len(f)-1]
	}
	return ""
}
