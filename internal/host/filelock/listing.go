package filelock

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// This file reads the kernel's lists of locks: see proc_locks(5) and proc_pid_fdinfo(5).

// An Entry is one lock in such a list.
type Entry struct {
	Lock
	Mode Mode
}

// parseEntry reads a line such as "1: FLOCK  ADVISORY  WRITE 4711 08:01:7864554 0 EOF". It skips waiters, leases, and the
// locks of fcntl(2) that belong to a process.
func parseEntry(line string) (e Entry, ok bool) {
	words := strings.Fields(line)
	if len(words) < 6 || words[1] != "FLOCK" && words[1] != "OFDLCK" {
		return Entry{}, false
	}
	file := strings.Split(words[5], ":")
	if len(file) != 3 {
		return Entry{}, false
	}
	pid, pidErr := strconv.ParseInt(words[4], 10, 32)
	major, majorErr := strconv.ParseUint(file[0], 16, 32)
	minor, minorErr := strconv.ParseUint(file[1], 16, 32)
	inode, inodeErr := strconv.ParseUint(file[2], 10, 64)
	e.File = ident.LockedFile{Device: unix.Mkdev(uint32(major), uint32(minor)), Inode: inode, Fcntl: words[1] == "OFDLCK"}
	e.Taker, e.Mode = max(int(pid), 0), Shared
	if words[3] == "WRITE" {
		e.Mode = Exclusive
	}
	return e, pidErr == nil && majorErr == nil && minorErr == nil && inodeErr == nil
}

// Of returns the locks of a process's descriptor. It never asks a file server.
func Of(process procfs.Dir, fd int) (entries []Entry, err error) {
	lines, err := process.FDLocks(fd)
	for _, line := range lines {
		e, ok := parseEntry(line)
		if ok {
			entries = append(entries, e)
		}
	}
	return entries, err
}

// Identify returns the name under which the kernel would list a lock of our descriptor. On btrfs and overlayfs, the
// numbers of stat(2) differ from those.
func Identify(fd int, fcntl bool) (ident.LockedFile, error) {
	f := ident.LockedFile{Fcntl: fcntl}
	_, id, known := procfs.Self.FDInfo(fd)
	if known {
		mount, found, _ := procfs.Self.FindMount(func(m procfs.Mount) bool { return m.ID == id })
		if found {
			f.Device = mount.Dev
		}
	}
	f.Inode, _ = strconv.ParseUint(procfs.Self.FDInode(fd), 10, 64)
	if f.Inode != 0 {
		return f, nil
	}
	var stat unix.Stat_t
	err := unix.Fstat(fd, &stat)
	f.Inode = stat.Ino
	return f, err
}

// isListed looks for the lock in /proc/locks.
//
// The kernel makes that list anew for each read(2), and goes on at a position. So it skips a lock at the border of two
// reads if earlier locks end between them. A long list is therefore read three times, with different borders.
func (l Lock) isListed() (bool, error) {
	page := os.Getpagesize()
	for _, first := range []int{page, page / 3, 2 * page / 3} {
		text, reads, err := readList(first)
		if err != nil {
			return false, err
		}
		for line := range strings.Lines(text) {
			e, ok := parseEntry(line)
			if ok && l.Matches(e) {
				return true, nil
			}
		}
		if reads <= 1 && len(text) < page/2 {
			break
		}
	}
	return false, nil
}

// readList also counts the reads that have returned a text. first is the size of the first one.
func readList(first int) (text string, reads int, err error) {
	fd, err := unix.Open("/proc/locks", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", 0, &os.PathError{Op: "open", Path: "/proc/locks", Err: err}
	}
	defer unix.Close(fd)
	var all strings.Builder
	buffer := make([]byte, os.Getpagesize())
	for size := first; ; size = len(buffer) {
		n, err := unix.Read(fd, buffer[:size])
		switch {
		case err == unix.EINTR:
		case err != nil:
			return "", 0, &os.PathError{Op: "read", Path: "/proc/locks", Err: err}
		case n == 0:
			return all.String(), reads, nil
		default:
			all.Write(buffer[:n])
			reads++
		}
	}
}
