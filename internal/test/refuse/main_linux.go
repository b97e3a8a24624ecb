// Command refuse runs a command for which chosen system calls fail. With it, tests imitate an old
// kernel, or a service under systemd's SystemCallFilter=.
//
//	refuse CALL[=ARG]:RESULT,... COMMAND...
//
// CALL is a name such as ptrace, or a number. With ARG, the rule applies only if the call's first
// argument is that number. RESULT is an error such as ENOSYS, or "kill", which ends the calling process
// with SIGSYS. The command keeps the pid, and its descendants inherit the rules.
//
// Unless root starts refuse, programs such as sudo and sg gain no rights below it (seccomp(2)). So
// change the user afterwards, with setpriv(1).
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"
)

var calls = map[string]uint32{
	"clone3":            unix.SYS_CLONE3,
	"close_range":       unix.SYS_CLOSE_RANGE,
	"faccessat2":        unix.SYS_FACCESSAT2,
	"getrandom":         unix.SYS_GETRANDOM,
	"memfd_create":      unix.SYS_MEMFD_CREATE,
	"pidfd_getfd":       unix.SYS_PIDFD_GETFD,
	"pidfd_open":        unix.SYS_PIDFD_OPEN,
	"pidfd_send_signal": unix.SYS_PIDFD_SEND_SIGNAL,
	"prctl":             unix.SYS_PRCTL,
	"ptrace":            unix.SYS_PTRACE,
	"statx":             unix.SYS_STATX,
	"timerfd_create":    unix.SYS_TIMERFD_CREATE,
	"waitid":            unix.SYS_WAITID,
}

func main() {
	err := run(os.Args[1:])
	fmt.Fprintln(os.Stderr, "refuse:", err)
	os.Exit(125)
}

// run returns only if it fails.
func run(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: refuse CALL[=ARG]:RESULT,... COMMAND")
	}
	var filter []unix.SockFilter
	for rule := range strings.SplitSeq(args[0], ",") {
		code, err := compile(rule)
		if err != nil {
			return fmt.Errorf("rule %q: %w", rule, err)
		}
		filter = append(filter, code...)
	}
	path, err := exec.LookPath(args[1])
	if err != nil {
		return err
	}
	runtime.LockOSThread() // a filter belongs to one thread
	err = install(append(filter, answer(unix.SECCOMP_RET_ALLOW)))
	if err != nil {
		return fmt.Errorf("install the filter: %w", err)
	}
	return syscall.Exec(path, args[1:], os.Environ())
}

// compile returns code that answers a matching call, and otherwise runs on into the next rule.
func compile(rule string) ([]unix.SockFilter, error) {
	call, result, _ := strings.Cut(rule, ":")
	call, arg, hasArg := strings.Cut(call, "=")
	action, err := actionOf(result)
	if err != nil {
		return nil, err
	}
	code := []unix.SockFilter{answer(action)}
	if hasArg {
		value, err := strconv.ParseUint(arg, 0, 32)
		if err != nil {
			return nil, errors.New("the argument is not a number")
		}
		offset := uint32(16) // the low half of args[0]
		if cpu.IsBigEndian {
			offset += 4
		}
		code = onlyIf(offset, uint32(value), code)
	}
	number, named := calls[call]
	if !named {
		n, err := strconv.ParseUint(call, 10, 32)
		if err != nil {
			return nil, errors.New("unknown system call: give its number")
		}
		number = uint32(n)
	}
	return onlyIf(0, number, code), nil
}

func actionOf(result string) (uint32, error) {
	if result == "kill" {
		return unix.SECCOMP_RET_KILL_PROCESS, nil
	}
	for errno := range syscall.Errno(256) {
		if result != "" && unix.ErrnoName(errno) == result {
			return unix.SECCOMP_RET_ERRNO | uint32(errno), nil
		}
	}
	return 0, errors.New("the result must be kill, or an error such as ENOSYS")
}

// onlyIf skips code unless struct seccomp_data has a value at an offset.
func onlyIf(offset, value uint32, code []unix.SockFilter) []unix.SockFilter {
	return append([]unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jf: uint8(len(code))},
	}, code...)
}

func answer(action uint32) unix.SockFilter {
	return unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K, K: action}
}

// install sets no_new_privs only if the kernel demands it.
func install(filter []unix.SockFilter) error {
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	set := func() error {
		_, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(program)))
		if errno != 0 {
			return errno
		}
		return nil
	}
	err := set()
	if !errors.Is(err, unix.EACCES) {
		return err
	}
	err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	if err != nil {
		return err
	}
	return set()
}
