// Package procfs reads Linux's /proc: see proc(5).
//
// A [Dir] has the files of one process. [Read] and [Table] return the state of one process and of
// all processes.
//
// Nothing in /proc can be read atomically. A process may end between two reads, and another one
// may get its pid. A caller that acts on a process must therefore open a pidfd first, and check
// the process afterwards.
package procfs

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Check returns an error unless /proc shows our own pid namespace. In a container, it may show
// the host's namespace, where our pids belong to other processes.
func Check() error {
	self, err := os.Readlink(string(Self))
	if err != nil { // not wrapped, because Gone would take ENOENT for the end of a process
		return fmt.Errorf("cannot find processes without /proc: %v; run mount -t proc proc /proc", err)
	}
	if self != strconv.Itoa(os.Getpid()) {
		return errors.New("/proc shows the processes of another pid namespace: run mount -t proc proc /proc")
	}
	return nil
}

// HidesOthers reports whether /proc hides the processes of other users from us (proc(5), hidepid).
func HidesOthers() bool {
	_, err := Of(1).Status("Pid")
	return err != nil
}

// HasHostsName reports whether this process is in the host's own UTS namespace (uts_namespaces(7)).
func HasHostsName() bool {
	const initial = 4026531838 // PROC_UTS_INIT_INO in include/linux/proc_ns.h
	inode, err := Self.Namespace("uts")
	return err == nil && inode == initial
}

// IsThread reports whether id belongs to a thread other than the main thread of its process.
func IsThread(id int) bool {
	process, _ := Of(id).Status("Tgid")
	return process != "" && process != strconv.Itoa(id)
}

// Gone reports whether an error for a process, or for one of its files, proves that the process
// has ended. Other errors, such as EMFILE and ENOMEM, say nothing about the process.
func Gone(err error) bool { return errors.Is(err, unix.ESRCH) || errors.Is(err, unix.ENOENT) }

// BootID returns the random id of this boot of the kernel (random(4)).
func BootID() (string, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read the boot id: %w", err)
	}
	return strings.TrimSpace(string(id)), nil
}

// PIDs lists the pids of all processes. After an error, it returns the pids that it has read so far.
func PIDs() ([]int, error) { return numberedEntries("/proc") }

// Table reads the state of all processes, including zombies. It leaves out a process whose state
// it cannot read.
func Table() (table []Stat, err error) {
	pids, err := PIDs()
	for _, pid := range pids {
		if s, err := Read(pid); err == nil {
			table = append(table, s)
		}
	}
	return table, err
}

// Descendants returns the processes of a table that descend from one of the roots. With a single
// root, each process comes after its parent. Siblings keep the order of the table.
func Descendants(table []Stat, roots ...int) (all []Stat) {
	children := map[int][]Stat{}
	for _, s := range table {
		children[int(s.Parent)] = append(children[int(s.Parent)], s)
	}
	for next := slices.Clone(roots); len(next) > 0; next = next[1:] {
		for _, child := range children[next[0]] {
			all, next = append(all, child), append(next, int(child.PID))
		}
		// Reused pids can form a cycle in the table, so visit each parent only once.
		delete(children, next[0])
	}
	return all
}

// numberedEntries returns the names in a directory that are numbers, in ascending order.
func numberedEntries(path string) (numbers []int, err error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	dir := os.NewFile(uintptr(fd), path) // unlike os.Open, this leaves the runtime's poller alone
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	for _, name := range names {
		if n, err := strconv.Atoi(name); err == nil {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}
