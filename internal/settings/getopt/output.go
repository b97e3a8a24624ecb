package getopt

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
)

// ErrOutput is wrapped by every error from writing to the standard output.
var ErrOutput = errors.New("cannot write the output")

// Output is the standard output. It keeps the first error in Err, so that callers need not
// check each write.
type Output struct {
	io.Writer
	Err error
}

var errClosed = errors.New("it is closed")

// Write implements io.Writer. It fails if IsClosed returns true.
func (o *Output) Write(b []byte) (n int, err error) {
	if o.IsClosed() {
		err = errClosed
	} else {
		n, err = o.Writer.Write(b)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrOutput, err)
		if o.Err == nil {
			o.Err = err
		}
	}
	return n, err
}

// IsClosed reports whether the process was started with its standard output closed. Writes do not
// reveal that: the Go runtime opens the null device in place of the closed descriptor, for reading
// and writing (checkfds in runtime/fds_unix.go).
//
// So IsClosed looks for a null device that is open for reading and writing. A shell's >/dev/null is
// write-only, and does not match. But other parents may pass a read-write null device on purpose,
// as Python's subprocess.DEVNULL does. IsClosed therefore returns false unless the parent is a
// shell.
//
// IsClosed also returns false if the output is the same open file as our standard input, our
// standard error, or the shell's own output. Such a file was inherited, not opened by the runtime.
// If the kernel refuses to compare the files, the result is false too.
func (o *Output) IsClosed() bool {
	f, ok := o.Writer.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil {
		return true
	}
	const null = 1<<8 | 3 // the device's number (null(4))
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || info.Mode()&os.ModeCharDevice == 0 || st.Rdev != null {
		return false
	}
	flags, _, errno := syscall.Syscall(syscall.SYS_FCNTL, f.Fd(), syscall.F_GETFL, 0)
	if errno != 0 || flags&syscall.O_ACCMODE != syscall.O_RDWR {
		return false
	}
	own, parent := os.Getpid(), os.Getppid()
	for fd := range uintptr(3) {
		if fd != f.Fd() && !isOtherFile(own, fd, f.Fd()) {
			return false
		}
	}
	return isShell(parent) && isOtherFile(parent, f.Fd(), f.Fd())
}

// isShell reports whether a process runs a shell, such as sh, bash or zsh. It reads /proc/PID/exe,
// because /proc/PID/comm may have the name of a script.
func isShell(pid int) bool {
	exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	name := filepath.Base(strings.TrimSuffix(exe, " (deleted)"))
	return err == nil && (strings.HasSuffix(name, "sh") && name != "lockersh" || name == "busybox")
}

// CanPrint returns an error if the standard output is closed. It is the error that Print would
// return.
func CanPrint() error {
	if out := (&Output{Writer: os.Stdout}); out.IsClosed() {
		return fmt.Errorf("%w: %w", ErrOutput, errClosed)
	}
	return nil
}

// Print prints an answer, and returns the exit status. If printing fails, it reports the error
// and returns ExitOutput.
func (p *Program) Print(text string) int {
	if err := Print(text); err != nil {
		return p.Complain(err)
	}
	return 0
}

// Tell is like [Program.Print], for the report of a change that the program has made. The user
// cannot get that report by running the program again. So if the standard output fails, Tell writes
// the text to the standard error output. Tell catches SIGPIPE, so this also works if the output is
// a pipe whose reader has ended.
func (p *Program) Tell(text string) int {
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	err := Print(text)
	if err == nil {
		return 0
	}
	code := p.Complain(err)
	for line := range strings.Lines(text) {
		fmt.Fprintf(os.Stderr, "%s: %s", p.Name, line)
	}
	return code
}

// Print writes text to the standard output. Its errors wrap ErrOutput.
func Print(text string) error {
	if text == "" {
		return nil
	}
	_, err := io.WriteString(&Output{Writer: os.Stdout}, text)
	return err
}

// JSON returns v as indented JSON with a newline at the end, for other programs. It panics if
// v cannot be encoded as JSON.
func JSON(v any) string {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		panic(err)
	}
	return EscapeJSON(text) + "\n"
}

// EscapeJSON returns the same JSON value with all control characters in its strings escaped.
// Package json leaves DEL and the C1 controls raw, and a terminal may interpret them.
func EscapeJSON(text []byte) string {
	var b strings.Builder
	for _, r := range string(text) {
		if r > '~' && isControl(r) { // valid JSON has such a character only inside a string
			fmt.Fprintf(&b, `\u%04x`, r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}
