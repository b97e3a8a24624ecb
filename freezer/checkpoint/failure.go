package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"syscall"
)

// Class is the kind of an [Error]. It tells what has to change before a retry can succeed.
// The classes are those of cr_restart(1).
type Class uint8

const (
	Args Class = iota + 1 // the arguments are invalid
	Temp                  // something is in use that may be free later
	Perm                  // this file can never be restarted on this kind of machine
	Env                   // something that the job or CRIU needs is missing on this host
)

func (c Class) String() string {
	return [...]string{"", "args", "temp", "perm", "env"}[min(c, Env)]
}

// Error is the type of this package's errors.
type Error struct {
	Class Class
	Errno syscall.Errno // commands use it as their exit status, as in BLCR
	Log   []string      // CRIU's error messages, if CRIU has failed
	err   error
}

func (e *Error) Error() string { return e.err.Error() }
func (e *Error) Unwrap() error { return e.err }

// Is lets errors.Is compare the error with an errno.
func (e *Error) Is(target error) bool { return target == e.Errno }

func fail(class Class, errno syscall.Errno, format string, args ...any) *Error {
	return &Error{Class: class, Errno: errno, err: fmt.Errorf(format, args...)}
}

// prefix puts a text, which names what has failed, in front of the error's text.
func (e *Error) prefix(text string) *Error {
	e.err = fmt.Errorf("%s: %w", text, e.err)
	return e
}

// classify turns a system error into an [Error], and chooses the class by the errno. The argument
// doing names the failed operation, and becomes the prefix of the message. If err is nil or already
// wraps an Error, it is returned unchanged.
func classify(err error, doing string) error {
	if e := (*Error)(nil); err == nil || errors.As(err, &e) {
		return err
	}
	errno := syscall.EIO
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		errno = syscall.ETIMEDOUT
	case errors.Is(err, context.Canceled):
		errno = syscall.EINTR
	default:
		errors.As(err, &errno)
	}
	class := Env
	switch errno {
	case syscall.EAGAIN, syscall.EBUSY, syscall.EINTR, syscall.ENOMEM, syscall.EADDRINUSE, syscall.ETIMEDOUT:
		class = Temp
	}
	return fail(class, errno, "%s: %w", doing, err)
}

// Errors to branch on, with errors.Is.
var (
	ErrNoCRIU  = errors.New("no working CRIU")
	ErrNoRight = errors.New("no right to checkpoint and restart processes")
	ErrDamaged = errors.New("the context file is damaged")
)

// NewError returns an [Error]. Commands use it for their own errors, such as wrong arguments.
func NewError(class Class, errno syscall.Errno, err error) *Error {
	return &Error{Class: class, Errno: errno, err: err}
}
