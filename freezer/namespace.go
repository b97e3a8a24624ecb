package freezer

import (
	"bufio"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// Guards in other pid namespaces, for example in containers, may keep their journals in the
// same directory as ours. Such a guard dies with its namespace. Each guard holds a file lock on its
// journal until it dies, so the lock shows in every namespace that the guard is alive.
// The lock also identifies the guard: /proc/locks (proc_locks(5)) lists the pid that the guard
// has in our namespace.

// foreign reports whether the pids in a journal belong to another pid namespace.
func (r *record) foreign() bool { return r.PIDNS != pidNamespace() }

// locate replaces the guard's pid in a foreign journal with the guard's pid in our namespace.
// If the guard has no pid in our namespace, the record keeps the original pid and is marked
// unseen.
func (r *record) locate(journal *os.File) {
	if !r.foreign() {
		return
	}
	r.unseen = true
	var st unix.Stat_t
	if unix.Fstat(int(journal.Fd()), &st) != nil {
		return
	}
	for _, l := range exclusiveFlocks() {
		if l.dev != st.Dev || l.inode != st.Ino {
			continue
		}
		if s, err := procfs.Read(int(l.pid)); err == nil && s.Start == r.Guard.start && isGuard(&s) {
			r.Guard, r.unseen = process{s.PID, s.Start}, false
			return
		}
	}
}

// fileLock is an exclusive lock of flock(2).
type fileLock struct {
	pid        int32
	dev, inode uint64
}

// exclusiveFlocks lists the exclusive flock(2) locks of processes in our pid namespace and the
// namespaces below it.
func exclusiveFlocks() (all []fileLock) {
	if procfs.Check() != nil {
		return nil
	}
	f, err := os.Open("/proc/locks")
	if err != nil {
		return nil // the kernel has no file locks
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if l, ok := parseLock(lines.Text()); ok {
			all = append(all, l)
		}
	}
	return all
}

// parseLock reads a line such as "3: FLOCK  ADVISORY  WRITE 4711 00:19:1403 0 EOF".
func parseLock(line string) (l fileLock, ok bool) {
	f := strings.Fields(line)
	if len(f) < 6 || f[1] != "FLOCK" || f[3] != "WRITE" {
		return l, false
	}
	file := strings.Split(f[5], ":")
	if len(file) != 3 {
		return l, false
	}
	pid, err1 := strconv.ParseInt(f[4], 10, 32)
	major, err2 := strconv.ParseUint(file[0], 16, 32)
	minor, err3 := strconv.ParseUint(file[1], 16, 32)
	inode, err4 := strconv.ParseUint(file[2], 10, 64)
	if err1 != nil || err2 != nil || err3 != nil || err4 != nil || pid < 1 {
		return l, false
	}
	return fileLock{int32(pid), unix.Mkdev(uint32(major), uint32(minor)), inode}, true
}

// isGuard reports whether a process is a guard, for any journal directory. A process counts as
// a guard if its process name is guardName or companionName, and root has started it.
func isGuard(s *procfs.Stat) bool {
	if s.Name() != guardName && s.Name() != companionName {
		return false
	}
	ids, _ := procfs.Of(s.PID).Status("Uid") // the real user comes first
	return strings.HasPrefix(ids, "0\t")
}

// guardsWithJournals lists the guards that have a journal, no matter in which directory. It
// finds those in our pid namespace and in the namespaces below it.
func guardsWithJournals() (all []process) {
	for _, l := range exclusiveFlocks() {
		if s, err := procfs.Read(int(l.pid)); err == nil && isGuard(&s) {
			all = append(all, process{s.PID, s.Start})
		}
	}
	return all
}

// firstPIDNamespace is the inode number of the kernel's initial pid namespace
// (PROC_PID_INIT_INO of include/linux/proc_ns.h). All processes can be seen from there.
const firstPIDNamespace = 0xEFFFFFFC

// isEmptyNamespace reports whether a pid namespace certainly has no living process.
func isEmptyNamespace(namespace uint64) bool {
	return pidNamespace() == firstPIDNamespace && !mayHaveProcesses(namespace)
}

// mayHaveProcesses reports whether any visible process may be in a pid namespace. It returns
// true if it cannot tell.
func mayHaveProcesses(namespace uint64) bool {
	pids, err := allProcesses()
	return err != nil || slices.ContainsFunc(pids, func(pid int32) bool {
		inode, err := procfs.Of(pid).Namespace("pid")
		return err == nil && inode == namespace || err != nil && !procfs.Gone(err)
	})
}
