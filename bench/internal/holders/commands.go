package holders

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

// A lock client (lockersh or etcdctl) runs versus-job as its command under the lock, with
// one of these words as the first argument. The command talks to the test over a socket, line by line.
const (
	incrementCommand = "increment" // arguments: SOCKET FILE
	holdCommand      = "hold"      // arguments: SOCKET
	stampCommand     = "stamp"     // arguments: SOCKET PID
)

var commands = map[string]func(args []string) error{incrementCommand: increment, holdCommand: hold, stampCommand: stamp}

// RunCommand runs the command under the lock. args are the arguments of versus-job.
func RunCommand(args []string) error {
	if len(args) == 0 || commands[args[0]] == nil {
		return errArguments
	}
	return commands[args[0]](args[1:])
}

// commandTime limits how long the connection between a command and the test may last.
const commandTime = 10 * time.Minute

var errArguments = errors.New("this command is for lock clients that versus starts")

// dialTest connects the command with the test.
func dialTest(socket string) (net.Conn, *bufio.Reader, error) {
	c, err := net.DialTimeout("unix", socket, 10*time.Second)
	if err != nil {
		return nil, nil, err
	}
	_ = c.SetDeadline(time.Now().Add(commandTime)) // the command also ends if the test hangs
	return c, bufio.NewReader(c), nil
}

// increment reads the number in the file and reports it. When the test answers, increment
// writes the next number.
func increment(args []string) error {
	if len(args) != 2 {
		return errArguments
	}
	c, answers, err := dialTest(args[0])
	if err != nil {
		return err
	}
	defer c.Close()
	n, err := readNumber(args[1])
	if err != nil {
		return err
	}
	fmt.Fprintf(c, "read %d\n", n)
	if _, err := answers.ReadString('\n'); err != nil {
		return err
	}
	if err := writeNumber(args[1], n+1); err != nil {
		return err
	}
	_, err = fmt.Fprintf(c, "wrote %d\n", n+1)
	return err
}

func readNumber(path string) (int, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(b)))
}

// writeNumber replaces the whole file at once, so readers never see half a number.
func writeNumber(path string, n int) error {
	next := fmt.Sprintf("%s.%d", path, os.Getpid())
	if err := os.WriteFile(next, []byte(fmt.Sprintln(n)), 0o600); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// hold reports its pid, and runs until the test closes the connection.
func hold(args []string) error {
	if len(args) != 1 {
		return errArguments
	}
	c, answers, err := dialTest(args[0])
	if err != nil {
		return err
	}
	defer c.Close()
	fmt.Fprintf(c, "hold %d\n", os.Getpid())
	_, err = answers.ReadString('\n')
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// stamp reports when it began to run, and whether the previous holder's command (PID) was still
// running at that moment.
func stamp(args []string) error {
	now := monotonic()
	if len(args) != 2 {
		return errArguments
	}
	before, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	alive := isAlive(before)
	c, answers, err := dialTest(args[0])
	if err != nil {
		return err
	}
	defer c.Close()
	fmt.Fprintf(c, "stamp %d %t\n", now, alive)
	_, err = answers.ReadString('\n')
	return err
}

// parseLine parses a command's line: the word, and then the values.
func parseLine(line, word string, values ...any) error {
	line = strings.TrimSuffix(line, "\n")
	rest, ok := strings.CutPrefix(line, word+" ")
	if ok {
		if n, err := fmt.Sscan(rest, values...); err == nil && n == len(values) && len(strings.Fields(rest)) == n {
			return nil
		}
	}
	return fmt.Errorf("a command sent %q, want %q and %d values", line, word, len(values))
}

// listener accepts commands at a socket in the directory of the test.
type listener struct{ *net.UnixListener }

func listen(dir, name string) (listener, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, name), Net: "unix"})
	if err != nil {
		return listener{}, fmt.Errorf("listen for commands: %w", err)
	}
	return listener{l}, nil
}

func (l listener) name() string { return l.Addr().String() }

// errNever means that a lock client has not run its command: it ended before that, or took too
// long.
var errNever = errors.New("the command was never run")

// accept waits up to limit for the command of the lock client c to connect.
func (l listener) accept(ctx context.Context, c *client, limit time.Duration) (net.Conn, *bufio.Reader, error) {
	_ = l.SetDeadline(time.Now().Add(limit))
	heard := make(chan struct{})
	defer close(heard)
	go func() {
		select {
		case <-heard:
		case <-ctx.Done():
			_ = l.SetDeadline(time.Unix(1, 0))
		case <-c.ended:
			_ = l.SetDeadline(time.Unix(1, 0))
		}
	}()
	conn, err := l.Accept()
	switch {
	case err == nil:
		_ = conn.SetDeadline(time.Now().Add(commandTime))
		return conn, bufio.NewReader(conn), nil
	case ctx.Err() != nil:
		return nil, nil, context.Cause(ctx)
	case c.hasEnded():
		return nil, nil, fmt.Errorf("%w: its lock client ended with %v", errNever, c.cmd.ProcessState)
	}
	return nil, nil, fmt.Errorf("%w within %v: %w", errNever, limit, err)
}
