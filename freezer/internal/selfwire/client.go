package selfwire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"
)

// SocketVariable is the environment variable that names the server's socket.
const SocketVariable = "LOCKERD_CHECKPOINT_SOCKET"

// ErrNoServer says that the environment names no server that could checkpoint this program.
var ErrNoServer = errors.New("no server makes checkpoints for this program: " + SocketVariable +
	" is not set (lockersh --checkpointable sets it)")

// answerTimeout is how long the server may take for its first answer.
const answerTimeout = time.Minute

// Ask requests a checkpoint of this program's job, and waits for the outcome.
func Ask(ctx context.Context, path string, exit bool) (o Outcome, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("checkpoint this program: %w", err)
		}
	}()
	socket := os.Getenv(SocketVariable)
	if socket == "" {
		return o, ErrNoServer
	}
	if path, err = filepath.Abs(path); err != nil {
		return o, err
	}
	read, write, err := os.Pipe()
	if err != nil {
		return o, err
	}
	r := Request{Exit: exit, Pipe: int(write.Fd()), Path: path}
	if err = r.check(); err == nil {
		err = r.send(ctx, socket)
	}
	if err != nil {
		_, _ = read.Close(), write.Close()
		return o, err
	}
	return await(ctx, read, write)
}

// send sends the request, waits until the server has accepted it, and closes the connection.
func (r Request) send(ctx context.Context, socket string) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	_, writeErr := io.WriteString(conn, r.Line()) // this may fail if the server refuses us before it reads the request
	line, err := ReadLine(LineReader(conn))
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("read the server's answer: %w", err), writeErr)
	}
	_, err = parseAnswer(line)
	return err
}

// await waits for the answer in the pipe. The pipe must stay open until the answer comes: see
// "Protocol" in the documentation of package self.
func await(ctx context.Context, read, write *os.File) (Outcome, error) {
	type answer struct {
		o   Outcome
		err error
	}
	got := make(chan answer, 1)
	go func() { // runs until the answer comes, even if ctx ends first
		var a answer
		line, err := ReadLine(LineReader(read))
		if a.err = err; err == nil {
			a.o, a.err = parseAnswer(line)
		}
		_, _ = read.Close(), write.Close()
		got <- a
	}()
	select {
	case a := <-got:
		return a.o, a.err
	case <-ctx.Done():
		return Outcome{}, context.Cause(ctx)
	}
}
