package pidprobe

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"golang.org/x/sys/unix"
)

// TestLocate finds the init of a pid namespace from outside.
func TestLocate(t *testing.T) {
	testenv.NeedRoot(t, "run this test as root: it needs a new pid namespace")
	cmd := exec.Command("sleep", "1000")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid := cmd.Process.Pid
	var ns unix.Stat_t
	err := unix.Stat("/proc/"+strconv.Itoa(pid)+"/ns/pid", &ns)
	if err != nil {
		t.Fatal(err)
	}
	namespace := strconv.FormatUint(ns.Ino, 10)

	got, err := Locate(Process{PID: 1, Host: "h"}, namespace)
	if err != nil || got.PID != int32(pid) || got.Host != "h" || Check(got) != Alive {
		t.Errorf("got %+v, %v; want process %d", got, err, pid)
	}
	if _, err := Locate(Process{PID: 2}, namespace); !errors.Is(err, ErrDead) {
		t.Errorf("a pid that does not exist there: got %v, want %v", err, ErrDead)
	}
	for start, want := range map[uint64]error{got.Start: nil, got.Start - 1: ErrDead} {
		if _, err := Locate(Process{PID: 1, Start: start}, namespace); !errors.Is(err, want) {
			t.Errorf("a process that started at %d, and not at %d: got %v, want %v", got.Start, start, err, want)
		}
	}
	for errno, gone := range map[unix.Errno]bool{
		unix.ENOENT: true, unix.ESRCH: true,
		unix.EMFILE: false, unix.ENFILE: false, unix.ENOMEM: false, unix.EACCES: false, unix.EPERM: false,
	} {
		for _, file := range []string{"ns/pid", "status"} {
			t.Run(unix.ErrnoName(errno)+" from "+file, func(t *testing.T) {
				failToRead(t, "/proc/"+strconv.Itoa(pid)+"/"+file, errno)
				want := ErrUnsure
				if gone {
					want = ErrDead
				}
				if _, err := Locate(Process{PID: 1}, namespace); !errors.Is(err, want) {
					t.Errorf("got %v, want %v", err, want)
				}
			})
		}
	}
	t.Run("another container has the pid, and its namespace is unreadable", func(t *testing.T) {
		t.Cleanup(func() { readNamespace, readStatus = procfs.Dir.Namespace, procfs.Dir.Status })
		readNamespace = func(procfs.Dir, string) (uint64, error) { return 0, unix.EACCES }
		readStatus = func(d procfs.Dir, field string) (string, error) {
			if d != procfs.Of(pid) {
				return "", unix.ENOENT // other tests' containers must not interfere
			}
			return d.Status(field)
		}
		if _, err := Locate(Process{PID: 1, Start: got.Start - 1}, "77"); !errors.Is(err, ErrDead) {
			t.Errorf("got %v, want %v", err, ErrDead)
		}
	})
	// If a process's namespace is unreadable, it counts as a match only if no other process can be one.
	for errno, want := range map[unix.Errno]error{unix.ENOENT: nil, unix.EMFILE: ErrUnsure, unix.EACCES: ErrUnsure} {
		t.Run(unix.ErrnoName(errno)+" from another status", func(t *testing.T) {
			t.Cleanup(func() { readNamespace, readStatus = procfs.Dir.Namespace, procfs.Dir.Status })
			readNamespace = func(procfs.Dir, string) (uint64, error) { return 0, unix.EACCES }
			readStatus = func(d procfs.Dir, field string) (string, error) {
				switch d {
				case procfs.Of(pid):
					return d.Status(field)
				case procfs.Of(os.Getpid()):
					return "", errno
				}
				return "", unix.ENOENT // other tests' containers must not interfere
			}
			if _, err := Locate(Process{PID: 1, Start: got.Start}, namespace); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		})
	}
	t.Run("without NSpid", func(t *testing.T) {
		t.Cleanup(func() { readStatus = procfs.Dir.Status })
		readStatus = func(procfs.Dir, string) (string, error) { return "", nil }
		for start, want := range map[uint64]error{got.Start: nil, got.Start - 1: ErrDead, 0: ErrUnsure} {
			found, err := Locate(Process{PID: 1, Start: start}, namespace)
			if !errors.Is(err, want) || err == nil && found.PID != got.PID {
				t.Errorf("start time %d: got %+v, %v; want the error %v", start, found, err, want)
			}
		}
	})
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if Check(got) != Dead {
		t.Error("the process was killed, and is not reported dead")
	}
	if _, err := Locate(Process{PID: 1}, namespace); !errors.Is(err, ErrDead) {
		t.Errorf("after the namespace's end: got %v, want %v", err, ErrDead)
	}
}

// failToRead makes Locate get an error for one file, until the test ends.
func failToRead(t *testing.T, path string, errno unix.Errno) {
	t.Cleanup(func() { readNamespace, readStatus = procfs.Dir.Namespace, procfs.Dir.Status })
	readNamespace = func(d procfs.Dir, kind string) (uint64, error) {
		if d.Path("ns/"+kind) == path {
			return 0, errno
		}
		return d.Namespace(kind)
	}
	readStatus = func(d procfs.Dir, field string) (string, error) {
		if d.Path("status") == path {
			return "", &os.PathError{Op: "open", Path: path, Err: errno}
		}
		return d.Status(field)
	}
}
