package job

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/badstart"
)

// Exit statuses of a shell for a command that does not run (POSIX.1-2024, 2.8.2).
const (
	CodeNotExecutable = 126
	CodeNotFound      = 127
)

// StartError is the error for a command that cannot be run.
type StartError struct {
	Name string
	Err  error
}

func (e *StartError) Error() string { return fmt.Sprintf("cannot run %q: %v", e.Name, e.Err) }
func (e *StartError) Unwrap() error { return e.Err }

// notFound is ENOENT with its real cause.
type notFound string

func (e notFound) Error() string { return string(e) }
func (e notFound) Unwrap() error { return syscall.ENOENT }

// startError returns the error for a failed search or execution. It replaces a misleading "no such file".
func startError(argv []string, err error) *StartError {
	name := argv[0]
	if !errors.Is(err, syscall.ENOENT) {
		return &StartError{Name: name, Err: err}
	}
	cause := badstart.OfMissing(name)
	variable, _, assigns := strings.Cut(name, "=")
	switch {
	case cause != "":
		err = notFound(cause)
	case assigns && !strings.ContainsAny(variable, "/ -"): // the value may be a secret
		name, err = variable+"=...", notFound("this sets a variable, but no shell reads the command; "+assignmentAdvice(argv))
	}
	return &StartError{Name: name, Err: err}
}

// assignmentAdvice says how to run a command that begins with NAME=VALUE. env expands and splits nothing,
// and succeeds without a program, so it suits only plain words with a program among them.
func assignmentAdvice(argv []string) string {
	hasProgram := slices.ContainsFunc(argv, func(word string) bool { return !strings.Contains(word, "=") })
	if hasProgram && !strings.ContainsAny(strings.Join(argv, ""), " \t\n$`;&|<>*~") {
		return "put env before it"
	}
	return "leave out --, and give the whole command as one word in single quotes"
}

// startSignal is the signal that ended the command's process during [Job.Open].
type startSignal syscall.Signal

func (s startSignal) Error() string { return syscall.Signal(s).String() }

// StartSignal returns the signal that caused an error of [Job.Open], or 0 if the error has
// another cause. The caller should then end as if the signal had ended the command.
func StartSignal(err error) syscall.Signal {
	var s startSignal
	errors.As(err, &s)
	return syscall.Signal(s)
}

// StartCode returns the exit status for a [StartError]: 127 if the command does not exist,
// 126 if it cannot be executed, and 128+n if signal n ended its start.
func StartCode(err error) int {
	if s := StartSignal(err); s != 0 {
		return 128 + int(s)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return CodeNotFound
	}
	return CodeNotExecutable
}

// lookPath finds a command as execvp(3) does. It skips files that it may not execute. If only such
// files exist, the cause of the failure is EACCES, and not ENOENT. The error is a [StartError].
func lookPath(argv []string) (string, error) {
	name := argv[0]
	if strings.Contains(name, "/") {
		return name, nil
	}
	path, ok := os.LookupEnv("PATH")
	if !ok {
		path = "/bin:/usr/bin"
	}
	reason := error(syscall.ENOENT)
	for dir := range strings.SplitSeq(path, ":") {
		if dir == "" {
			dir = "."
		}
		file := dir + "/" + name
		st, err := os.Stat(file)
		if err != nil {
			if errors.Is(err, fs.ErrPermission) {
				reason = syscall.EACCES
			}
			continue
		}
		if st.IsDir() || unix.Access(file, unix.X_OK) != nil {
			reason = syscall.EACCES
			continue
		}
		return file, nil
	}
	return "", startError(argv, reason)
}

func exitCode(s syscall.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}

// BySignal reports whether a signal has ended a process, or, as a shell reports it, its child.
// A command with such a status is cut short: see [Rest].
func BySignal(status syscall.WaitStatus) bool {
	n := exitCode(status) - 128
	return 0 < n && n <= lastSignal
}
