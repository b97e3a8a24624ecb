// Package selfwire is the protocol by which a program asks for its own checkpoint, and the client
// of that protocol. Package freezer/checkpoint/self describes the protocol, and has the server. The
// client is apart from the server, so that package freezer can offer it without linking CRIU's types.
package selfwire

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
)

// MaxPath is the largest length of a path in bytes: PATH_MAX, without the terminating NUL.
const MaxPath = 4095

// MaxLine is an upper bound for the length of a line of the protocol.
const MaxLine = MaxPath + 64

// Request is the line that a program sends.
type Request struct {
	Exit bool // kill the job when the file is safe
	Pipe int  // the program's descriptor of the pipe for the answer
	Path string
}

// Line returns the request with its newline.
func (r Request) Line() string {
	mode := ""
	if r.Exit {
		mode = "exit "
	}
	return fmt.Sprintf("ckpt %s%d %s\n", mode, r.Pipe, r.Path)
}

func (r Request) check() error {
	switch {
	case r.Pipe < 0 || r.Pipe > 1<<30:
		return fmt.Errorf("%d is not a file descriptor: %w", r.Pipe, syscall.EBADF)
	case len(r.Path) > MaxPath:
		return fmt.Errorf("the path has %d bytes, but at most %d are possible: %w", len(r.Path), MaxPath, syscall.ENAMETOOLONG)
	case !filepath.IsAbs(r.Path) || strings.ContainsAny(r.Path, "\x00\n") || strings.HasSuffix(r.Path, "/"):
		return fmt.Errorf("%.80q is not the absolute path of a file: %w", r.Path, syscall.EINVAL)
	}
	return nil
}

var errRequest = fmt.Errorf(`not "ckpt [exit] PIPE PATH": %w`, syscall.EINVAL)

// ParseRequest parses a request line, given without its newline.
func ParseRequest(line string) (r Request, err error) {
	rest, ok := strings.CutPrefix(line, "ckpt ")
	if !ok {
		return r, errRequest
	}
	rest, r.Exit = strings.CutPrefix(rest, "exit ")
	number, path, ok := strings.Cut(rest, " ")
	if r.Pipe, err = strconv.Atoi(number); !ok || err != nil || strconv.Itoa(r.Pipe) != number {
		return r, errRequest
	}
	r.Path = path
	return r, r.check()
}

// Accepted is the server's first answer to a valid request.
const Accepted = "ok\n"

// Refusal returns the line that reports an error.
func Refusal(errno syscall.Errno, err error) string {
	text := strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return ' '
		}
		return r
	}, err.Error())
	return fmt.Sprintf("failed %d %s\n", int(errno), text[:min(len(text), 1000)])
}

// Error says why the server has made no checkpoint. The program runs on.
type Error struct {
	Errno syscall.Errno // the exit status of cr_checkpoint(1) for the same error
	Text  string
}

func (e *Error) Error() string { return e.Text }

// Is lets errors.Is compare the error with an errno.
func (e *Error) Is(target error) bool { return target == e.Errno }

// Outcome says whether the program has continued after its checkpoint, or was restarted.
type Outcome struct {
	Restored bool   // the program was restarted from the file
	Restart  string // a word that is different for each restart
}

var errAnswer = errors.New("the server's answer does not follow the protocol")

// parseAnswer parses a line from the server, given without its newline.
func parseAnswer(line string) (o Outcome, err error) {
	word, rest, _ := strings.Cut(line, " ")
	switch word {
	case "ok", "running":
		if rest == "" {
			return o, nil
		}
	case "restored":
		if rest != "" {
			return Outcome{Restored: true, Restart: rest}, nil
		}
	case "failed":
		number, text, _ := strings.Cut(rest, " ")
		if n, err := strconv.Atoi(number); err == nil && n > 0 && n < 4096 {
			return o, &Error{syscall.Errno(n), text}
		}
	}
	return o, errAnswer
}

// LineReader returns a reader that reads at most MaxLine bytes.
func LineReader(r io.Reader) *bufio.Reader {
	return bufio.NewReaderSize(io.LimitReader(r, MaxLine), 256)
}

// ReadLine reads a line, and returns it without the newline.
func ReadLine(r *bufio.Reader) (string, error) {
	line, err := r.ReadString('\n')
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return strings.TrimSuffix(line, "\n"), err
}
