package procfs

import (
	"iter"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Dir is the directory of a process or a thread in /proc.
type Dir string

// Self is the directory of this process, even if /proc shows an outer pid namespace.
const Self Dir = "/proc/self"

// Of returns the directory of the process with this pid.
func Of[P int | int32](pid P) Dir { return Dir("/proc/" + strconv.Itoa(int(pid))) }

// Path returns the path of a file in the directory.
func (d Dir) Path(name string) string { return string(d) + "/" + name }

// maxFile is the largest size of arguments and environment that execve(2) accepts, in bytes. A
// process can pretend to have more (PR_SET_MM of prctl(2)), so we read no more than this.
const maxFile = 6 << 20

// read returns the first bytes of a file, up to the limit. Like [Dir.Stat], it avoids package os, which
// would triple the system calls.
func (d Dir) read(name string, limit int) (string, error) {
	fd, err := unix.Open(d.Path(name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: d.Path(name), Err: err}
	}
	defer unix.Close(fd)
	var text strings.Builder
	var page [4096]byte
	for {
		n, err := unix.Read(fd, page[:min(len(page), limit-text.Len())])
		switch {
		case err == unix.EINTR:
		case err != nil:
			return text.String(), &os.PathError{Op: "read", Path: d.Path(name), Err: err}
		case n == 0:
			return text.String(), nil
		default:
			text.Write(page[:n])
		}
	}
}

// Name returns the name of the process (proc_pid_comm(5)), or "" if it cannot be read.
func (d Dir) Name() string {
	text, _ := d.read("comm", maxFile)
	return strings.TrimSuffix(text, "\n")
}

// Argv0 returns the first word of the command line, or "" if it cannot be read.
func (d Dir) Argv0() string {
	text, _ := d.read("cmdline", maxFile)
	word, _, _ := strings.Cut(text, "\x00")
	return word
}

// Args returns the words of the command line that are not empty. There are none if it cannot be read.
func (d Dir) Args() []string {
	text, _ := d.read("cmdline", maxFile)
	return strings.FieldsFunc(text, func(r rune) bool { return r == 0 })
}

// Environ returns the NAME=VALUE entries that the process was started with (proc_pid_environ(5)).
// There are none for a zombie, and for a moment during execve(2). The sequence is never nil.
func (d Dir) Environ() (iter.Seq[string], error) {
	text, err := d.read("environ", maxFile)
	return strings.FieldsFuncSeq(text, func(r rune) bool { return r == 0 }), err
}

// Getenv returns the first value of a variable in [Dir.Environ], or "".
func (d Dir) Getenv(name string) (string, error) {
	entries, err := d.Environ()
	for entry := range entries {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value, err
		}
	}
	return "", err
}

// Status returns a field of proc_pid_status(5), such as "Uid". It is "" if the kernel lacks the field.
func (d Dir) Status(name string) (string, error) {
	text, err := d.read("status", maxFile)
	return field(text, name), err
}

// field returns the value in the line "name: value" of a text, or "".
func field(text, name string) string {
	for line := range strings.Lines(text) {
		if key, value, _ := strings.Cut(line, ":"); key == name {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// Signals returns a signal mask of proc_pid_status(5), such as "SigCgt". Bit n-1 stands for signal n.
func (d Dir) Signals(name string) (mask uint64, err error) {
	text, err := d.Status(name)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(text, 16, 64)
}

// SystemCall returns the number of the call in which a thread is blocked (proc_pid_syscall(5)). The caller
// needs the right to trace the thread.
func (d Dir) SystemCall() (number uint64, known bool) {
	text, _ := d.read("syscall", maxFile)
	return Number([]byte(text), 31)
}

// Cgroup returns the path of the process's cgroup of version 2, or "" if the host has no such cgroups.
func (d Dir) Cgroup() (string, error) {
	text, err := d.read("cgroup", maxFile)
	_, rest, _ := strings.Cut("\n"+text, "\n0::") // cgroups(7): version 2 has the hierarchy ID 0
	path, _, _ := strings.Cut(rest, "\n")
	return path, err
}

// Namespace returns the inode number of one of the process's namespaces, such as "pid" or "time".
// The caller needs the right to trace the process (namespaces(7)).
func (d Dir) Namespace(kind string) (uint64, error) {
	// The link reads like "pid:[4026531836]". With stat(2), older versions of gVisor give a new number each time.
	var link [64]byte
	n, err := unix.Readlink(d.Path("ns/"+kind), link[:])
	if err != nil {
		return 0, err
	}
	_, number, _ := strings.Cut(string(link[:n]), "[")
	return strconv.ParseUint(strings.TrimSuffix(number, "]"), 10, 64)
}

// Threads returns the directories of the process's threads.
func (d Dir) Threads() (threads []Dir, err error) {
	ids, err := numberedEntries(d.Path("task"))
	for _, id := range ids {
		threads = append(threads, Dir(d.Path("task/"+strconv.Itoa(id))))
	}
	return threads, err
}
