package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/transport"
)

// outputTime is how long the report of a job's output may delay the release of its lock.
const outputTime = 2 * time.Second

// jobLog is the file of --log. The job writes to it directly, so its output does not depend on lockersh.
// The methods do nothing for a nil log.
type jobLog struct {
	Path  string // absolute, and in the form of transport.ToUTF8
	Start int64  // the size of the file when the run began

	// Reopened is set for a job that may be restored from a checkpoint. It then opens the file anew.
	Reopened bool

	file *os.File // shares its offset with the job's output
}

// openLog opens the file of --log, if there is one.
func (s *settings) openLog() error {
	if s.logPath == "" {
		return nil
	}
	path, err := filepath.Abs(s.logPath)
	if err == nil {
		s.job.Output, err = openRegular(s.logPath)
	}
	if cause := new(fs.PathError); errors.As(err, &cause) {
		err = cause.Err
	}
	if err != nil {
		return fmt.Errorf("--log: cannot open %s: %w", transport.Printable(s.logPath), err)
	}
	s.log = &jobLog{Path: transport.ToUTF8(path), file: s.job.Output}
	return nil
}

func openRegular(path string) (*os.File, error) {
	info, err := os.Stat(path) // to open a device or a pipe may block
	if err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("it is not a regular file")
	}
	return os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
}

// redirect gives the log to a command that is about to replace lockersh.
func (g *jobLog) redirect() error {
	if g == nil {
		return nil
	}
	return errors.Join(unix.Dup2(int(g.file.Fd()), syscall.Stdout), unix.Dup2(int(g.file.Fd()), syscall.Stderr))
}

// begin notes where the output of a run will start.
func (g *jobLog) begin(reopened bool) {
	if g != nil {
		g.Reopened = reopened
		g.Start, _ = g.file.Seek(0, io.SeekEnd) // it cannot fail for a regular file
	}
}

// announce tells the cluster the path, so that it is known even if this host dies.
func (g *jobLog) announce(ctx context.Context, l *client.Locker) {
	if g != nil {
		_ = l.ReportOutput(ctx, transport.Output{Path: transport.FromUTF8(g.Path)}) // report says if this does not work
	}
}

// report sends the end of the output to the cluster. Call it before the release: the next holder may
// write to the same file.
func (g *jobLog) report(l *client.Locker, patience time.Duration) {
	if g == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), min(patience, outputTime))
	defer cancel()
	o, err := g.tail()
	if err == nil {
		err = l.ReportOutput(ctx, o)
	}
	if err != nil && !errors.Is(err, client.ErrUnsupported) { // during an upgrade, cron would mail this after each run
		fmt.Fprintf(stderr, "lockersh: lockctl logs will lack this run, whose output is in %s: %v\n", transport.Printable(o.Path), err)
	}
}

// tail reads the end of the run's output. The offset of the open file is just behind the job's last
// write, even if others have appended more since then. A reopened log has only its size to go by.
func (g *jobLog) tail() (transport.Output, error) {
	o := transport.Output{Path: transport.FromUTF8(g.Path), Ended: true}
	end, err := g.file.Seek(0, io.SeekCurrent)
	if err != nil {
		return o, err
	}
	info, err := g.file.Stat()
	if err != nil {
		return o, err
	}
	if g.Reopened {
		end = info.Size()
	}
	start := g.Start
	if end < start || info.Size() < end { // the file was truncated, as by logrotate
		start, end = 0, min(end, info.Size())
	}
	text := make([]byte, min(end-start, transport.MaxOutput))
	n, err := g.file.ReadAt(text, end-int64(len(text)))
	o.Size, o.Tail = uint64(end-start), string(text[:n])
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return o, err
}

// inherited returns the log in the shepherd, whose standard error is that file.
func (g *jobLog) inherited() *jobLog {
	if g != nil {
		g.file = os.Stderr
	}
	return g
}
