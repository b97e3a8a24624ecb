package freezer

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"strconv"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// Flags of a process, from the kernel's include/linux/sched.h.
const (
	exiting      = 0x00000004 // PF_EXITING
	kernelThread = 0x00200000 // PF_KTHREAD
)

// halted reports whether the thread is stopped by a signal or a tracer, or has ended.
func halted(s *procfs.Stat) bool { return bytes.IndexByte([]byte("TtZXx"), s.State) >= 0 }

// allHalted reports whether all threads of a process have stopped. s alone cannot show this,
// because the main thread may stop or end before the others. The returned state is that of a
// thread that still runs, if there is one. A thread that ends meanwhile may be left out.
func allHalted(s *procfs.Stat) (bool, byte) {
	if !halted(s) || s.Threads <= 1 {
		return halted(s), s.State
	}
	threads, err := procfs.Of(s.PID).Threads()
	for _, thread := range threads {
		if t, err := thread.Stat(); err == nil && !halted(&t) {
			return false, t.State
		}
	}
	return err == nil || procfs.Gone(err), s.State
}

// alive reports whether the process still exists. A later process with the same pid does not
// count.
func (p process) alive() bool {
	s, err := procfs.Read(int(p.pid))
	return err == nil && !s.Ended() && s.Start == p.start
}

// open returns a pidfd of the process. It opens the pidfd first and checks the start time
// afterwards, so the pidfd never refers to a process that has reused the pid. If the process no
// longer exists, the error is ESRCH or ENOENT: see procfs.Gone.
func (p process) open(flags int) (pidfd int, err error) {
	pidfd, err = unix.PidfdOpen(int(p.pid), flags)
	if err == unix.EINVAL { // the pid was reused as a thread id
		err = unix.ESRCH
	}
	if err != nil {
		return -1, err
	}
	s, err := procfs.Read(int(p.pid))
	if err == nil && s.Start != p.start {
		err = unix.ESRCH
	}
	if err != nil {
		_ = unix.Close(pidfd)
		return -1, err
	}
	return pidfd, nil
}

// eachBatch calls visit with all pids in ascending order, a batch at a time.
func eachBatch(visit func(pids []int32)) error {
	if err := procfs.Check(); err != nil {
		return err
	}
	fd, err := unix.Open("/proc", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open /proc: %w", err)
	}
	defer unix.Close(fd)
	// The buffer is small, so that little time passes between reading a pid and looking at its
	// process.
	buf := make([]byte, 8<<10)
	for {
		n, err := unix.Getdents(fd, buf)
		if err != nil {
			return fmt.Errorf("read /proc: %w", err)
		}
		if n == 0 {
			return nil
		}
		_, _, names := unix.ParseDirent(buf[:n], -1, nil)
		var pids []int32
		for _, name := range names {
			if pid, err := strconv.ParseInt(name, 10, 32); err == nil {
				pids = append(pids, int32(pid))
			}
		}
		visit(pids)
	}
}

// allProcesses lists the pids of all processes in ascending order.
func allProcesses() (all []int32, err error) {
	err = eachBatch(func(pids []int32) { all = append(all, pids...) })
	return all, err
}

// tracerOf returns the pid of the process that traces the process pid. It returns 0 if the
// process has no tracer in our pid namespace.
func tracerOf(pid int32) int32 {
	thread := statusField(pid, "TracerPid")
	if thread == 0 {
		return 0
	}
	return cmp.Or(statusField(thread, "Tgid"), thread)
}

// statusField reads a number from proc_pid_status(5); 0 if it is not there.
func statusField(pid int32, field string) int32 {
	text, _ := procfs.Of(pid).Status(field)
	n, _ := procfs.Number([]byte(text), 31)
	return int32(n)
}

// lastPID returns the newest pid or thread id in our pid namespace (proc_loadavg(5)).
func lastPID() (int32, error) {
	text, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0, err
	}
	text = bytes.TrimSpace(text)
	last, ok := procfs.Number(text[bytes.LastIndexByte(text, ' ')+1:], 31)
	if !ok {
		return 0, fmt.Errorf("cannot find the newest pid in /proc/loadavg: %q", text)
	}
	return int32(last), nil
}
