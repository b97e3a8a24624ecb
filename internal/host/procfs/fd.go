package procfs

import (
	"iter"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// FDs lists the open descriptors in ascending order. For [Self], the list includes the descriptor
// that FDs itself has used and closed.
func (d Dir) FDs() ([]int, error) { return numberedEntries(d.Path("fd")) }

// FDPath returns the path of the link to an open file (proc_pid_fd(5)).
func (d Dir) FDPath(fd int) string { return d.Path("fd/" + strconv.Itoa(fd)) }

// OpenFiles returns each descriptor with the name of its file, such as "/etc/passwd" or
// "pipe:[123]". It skips descriptors that are closed meanwhile. The sequence is never nil.
func (d Dir) OpenFiles() (iter.Seq2[int, string], error) {
	fds, err := d.FDs()
	return func(yield func(int, string) bool) {
		for _, fd := range fds {
			if name, err := os.Readlink(d.FDPath(fd)); err == nil && !yield(fd, name) {
				return
			}
		}
	}, err
}

// FDInfo returns a descriptor's flags of open(2), and the [Mount.ID] of its file (proc_pid_fdinfo(5)).
func (d Dir) FDInfo(fd int) (flags uint64, mount int, ok bool) {
	text, _ := d.read("fdinfo/"+strconv.Itoa(fd), maxFile)
	return parseFDInfo(text)
}

// ReadsSignal reports whether the process receives a signal through a signalfd(2).
func (d Dir) ReadsSignal(sig syscall.Signal) bool {
	bit := uint64(1) << (sig - 1)
	blocked, _ := d.Signals("SigBlk")
	if blocked&bit == 0 {
		return false
	}
	files, _ := d.OpenFiles()
	for fd, name := range files {
		if name != "anon_inode:[signalfd]" {
			continue
		}
		text, _ := d.read("fdinfo/"+strconv.Itoa(fd), maxFile)
		mask, _ := strconv.ParseUint(field(text, "sigmask"), 16, 64)
		if mask&bit != 0 {
			return true
		}
	}
	return false
}

func parseFDInfo(text string) (flags uint64, mount int, ok bool) {
	flags, flagsErr := strconv.ParseUint(field(text, "flags"), 8, 64)
	mount, mountErr := strconv.Atoi(field(text, "mnt_id"))
	return flags, mount, flagsErr == nil && mountErr == nil && mount >= 0
}

// FDOffset returns the offset of a descriptor's open file.
func (d Dir) FDOffset(fd int) (offset int64, ok bool) {
	text, _ := d.read("fdinfo/"+strconv.Itoa(fd), maxFile)
	offset, err := strconv.ParseInt(field(text, "pos"), 10, 64)
	return offset, err == nil
}

// FDInode returns the inode number of a descriptor's file, without a call to its file system. Before Linux
// 5.14, the result is "".
func (d Dir) FDInode(fd int) string {
	text, _ := d.read("fdinfo/"+strconv.Itoa(fd), maxFile)
	return field(text, "ino")
}

// FDLocks returns a line like those of proc_locks(5) for each lock of a descriptor's open file.
func (d Dir) FDLocks(fd int) (lines []string, err error) {
	text, err := d.read("fdinfo/"+strconv.Itoa(fd), maxFile)
	for line := range strings.Lines(text) {
		if lock, isLock := strings.CutPrefix(line, "lock:"); isLock {
			lines = append(lines, lock)
		}
	}
	return lines, err
}
