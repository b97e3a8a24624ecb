package freezer

import (
	"bufio"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"unsafe"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// protectGuard makes sure that the guard can run while disks are frozen or the host is
// overloaded. It locks the guard's pages in memory, exempts it from the OOM killer, raises its
// priority and its limit of open files, and changes to the directory "/". The warnings list the
// steps that were not permitted.
func protectGuard() (warnings []string, err error) {
	warn := func(consequence string, err error) {
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("%s: %v", consequence, err))
		}
	}
	if err := os.Chdir("/"); err != nil {
		return nil, err
	}
	// The name of the main thread is the name of the process.
	if err := os.WriteFile("/proc/self/comm", []byte(guardName), 0); err != nil {
		return nil, fmt.Errorf("set the guard's name: %w", err)
	}
	warn("the kernel may kill the guard when memory runs out", os.WriteFile("/proc/self/oom_score_adj", []byte("-1000"), 0))
	warn("the guard may have to wait for a processor", raisePriority())
	warn("the guard can freeze only a limited number of processes", raiseFileLimit())
	// MCL_ONFAULT locks a page only when it is first used. Most mapped memory is never used.
	// Without this flag, the memory that Go's runtime has reserved would take 40 MB.
	warn("the guard's memory can be swapped out", unix.Mlockall(unix.MCL_CURRENT|unix.MCL_FUTURE|unix.MCL_ONFAULT))
	if err := loadProgram(); err != nil {
		return nil, err
	}
	// A guard allocates little, so it needs no regular garbage collection, whose pauses could
	// delay a thaw. A guard that lives long and answers many requests still collects garbage
	// when it nears maxMemory.
	debug.SetMemoryLimit(maxMemory)
	debug.SetGCPercent(-1)
	return warnings, nil
}

// raisePriority gives all present and future threads of the guard priority over other processes
// (sched(7)). Otherwise the guard would compete with hundreds of busy processes that it has to
// stop.
func raisePriority() error {
	var failed error
	for range 2 { // a thread may have started another one during the first round
		threads, err := os.ReadDir("/proc/self/task")
		if err != nil {
			return err
		}
		for _, t := range threads {
			tid, _ := procfs.Number([]byte(t.Name()), 31)
			attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_RR, Priority: 1}
			if err := unix.SchedSetAttr(int(tid), &attr, 0); err != nil && err != unix.ESRCH {
				// Our cgroup may have no processor time for real-time threads. Then use the
				// highest normal priority.
				if nice := unix.Setpriority(unix.PRIO_PROCESS, int(tid), -20); nice != nil {
					failed = err
				}
			}
		}
	}
	return failed
}

// maxMemory is the memory limit of a guard, in bytes.
const maxMemory = 256 << 20

// raiseFileLimit raises the limit of open files to the kernel's maximum. The guard needs two
// descriptors for each process.
func raiseFileLimit() error {
	text, err := os.ReadFile("/proc/sys/fs/nr_open")
	if err != nil {
		return err
	}
	most, _ := procfs.Number(text, 64)
	err = unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: most, Max: most})
	if err == nil {
		return nil
	}
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) == nil {
		limit.Cur = limit.Max
		_ = unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	}
	return fmt.Errorf("open files are limited to %d: %w", limit.Cur, err)
}

// loadProgram faults in all pages of the executable, so that mlockall(2) keeps them in memory.
// The guard then needs no disk to run its own code during a freeze.
func loadProgram() error {
	maps, err := os.Open("/proc/self/maps")
	if err != nil {
		return err
	}
	defer maps.Close()
	exe, err := os.Readlink("/proc/self/exe")
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(maps); lines.Scan(); {
		var from, to uintptr
		var mode string
		if !strings.HasSuffix(lines.Text(), " "+exe) {
			continue
		}
		if _, err := fmt.Sscanf(lines.Text(), "%x-%x %s", &from, &to, &mode); err != nil || mode[0] != 'r' {
			continue
		}
		// MADV_POPULATE_READ, not WRITE: this makes no private copies of pages.
		_, _, errno := unix.Syscall(unix.SYS_MADVISE, from, to-from, unix.MADV_POPULATE_READ)
		if errno != 0 && errno != unix.EINVAL { // EINVAL: the kernel is older than 5.14
			return fmt.Errorf("read the program into memory: %w", errno)
		}
	}
	return nil
}

// titleRoom is the length of a guard's first argument, in bytes. The title that ps shows must
// be shorter.
const titleRoom = 120

// setTitle sets the title that ps shows, by overwriting the first argument. In a guard, the
// first argument has titleRoom bytes.
func setTitle(text string) {
	room := unsafe.Slice(unsafe.StringData(os.Args[0]), len(os.Args[0]))
	if len(os.Args) != 1 || len(room) != titleRoom {
		return // this process is not a guard
	}
	clear(room[copy(room[:titleRoom-1], text):])
}
