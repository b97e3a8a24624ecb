package self

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// SocketVariable is the environment variable that names the server's socket.
const SocketVariable = "LOCKERD_CHECKPOINT_SOCKET"

// Mode says what becomes of the program when the file is safe: complete, and on the disk.
type Mode bool

const (
	Stay Mode = false // it runs on
	Exit Mode = true  // it is killed, with all processes of its job
)

// Outcome says whether the program has continued after its checkpoint, or was restarted.
type Outcome struct {
	Restored bool   // the program was restarted from the file
	Restart  string // a word that is different for each restart
}

// ErrNoServer says that the environment names no server that could checkpoint this program.
var ErrNoServer = errors.New("no server makes checkpoints for this program: " + SocketVariable +
	" is not set (lockersh --checkpointable sets it)")

// Checkpoint asks the server to checkpoint the job of this process. After a restart from the file,
// the call returns a second time, and restored is then true. After an error, which may be an [*Error],
// the program runs on. If the error is that ctx has ended, the server may still make the checkpoint.
// If mode is Exit, the server then also kills the job.
func Checkpoint(ctx context.Context, path string, mode Mode) (restored bool, err error) {
	o, err := Ask(ctx, path, mode)
	return o.Restored, err
}

// answerTimeout is how long the server may take for its first answer.
const answerTimeout = time.Minute

// Ask does what [Checkpoint] does, and also returns a word that is different for each restart.
func Ask(ctx context.Context, path string, mode Mode) (o Outcome, err error) {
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
	r := request{exit: bool(mode), pipe: int(write.Fd()), path: path}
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
func (r request) send(ctx context.Context, socket string) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	_, writeErr := io.WriteString(conn, r.line()) // this may fail if the server refuses us before it reads the request
	line, err := readLine(lineReader(conn))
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
// "Protocol" in the package documentation.
func await(ctx context.Context, read, write *os.File) (Outcome, error) {
	type answer struct {
		o   Outcome
		err error
	}
	got := make(chan answer, 1)
	go func() { // runs until the answer comes, even if ctx ends first
		var a answer
		line, err := readLine(lineReader(read))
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

// lineReader returns a reader that reads at most maxLine bytes.
func lineReader(r io.Reader) *bufio.Reader {
	return bufio.NewReaderSize(io.LimitReader(r, maxLine), 256)
}

// readLine reads a line, and returns it without the newline.
func readLine(r *bufio.Reader) (string, error) {
	line, err := r.ReadString('\n')
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return strings.TrimSuffix(line, "\n"), err
}
