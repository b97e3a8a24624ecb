package jobfiles

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/internal/logpipe"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/transport"
)

// This file has --log: it appends the job's output to a file, and sends the last lines to the cluster for lockctl logs.

// outputTime is how long the report of a job's output may delay the release of its lock.
const outputTime = 2 * time.Second

// Log is the file of --log. The job's output does not depend on lockersh: see package logpipe.
// The methods do nothing for a nil log.
type Log struct {
	Path   string          // absolute, and in the form of transport.ToUTF8
	Start  int64           // the size of the file when the run began
	Copier logpipe.Address // empty if the job writes to the file directly

	// Reopened is set if the offset of file says nothing about the job's output. A job that is restored from
	// a checkpoint opens the file anew, and so does the shepherd.
	Reopened bool

	file *os.File      // shares its offset with the copier, or with the job
	pipe *logpipe.Pipe // nil without a copier, and in the shepherd
	gaps string        // the last words about missing output

	unrefreshed bool              // the refresh has not returned, so the file server may hang
	flushing    bool              // a flush has not returned, so the file server may hang
	end         *transport.Output // the result of tail, if a flush has read it
	reopen      func() error      // in the shepherd, returns when file is the log; otherwise nil
}

// OpenLog opens the file of --log. With isDirect, the job writes to it without a copier.
func OpenLog(name string, isDirect bool) (*Log, error) {
	path, err := filepath.Abs(name)
	g := &Log{Path: transport.ToUTF8(path)}
	if err == nil {
		g.file, err = openRegular(name)
	}
	if cause := new(fs.PathError); errors.As(err, &cause) {
		err = cause.Err
	}
	if err != nil {
		return nil, fmt.Errorf("--log: cannot open %s: %w", transport.Printable(name), err)
	}
	if isDirect {
		return g, nil
	}
	g.pipe, err = logpipe.New(g.file)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
	case err != nil:
		return nil, fmt.Errorf("--log: %w", err)
	default:
		g.Copier = g.pipe.Address
	}
	return g, nil
}

// Output returns the file to which the job writes.
func (g *Log) Output() *os.File {
	if g.pipe != nil {
		return g.pipe.Input
	}
	return g.file
}

// Note writes an error of lockersh to the file, and needs no copier.
func (g *Log) Note(err error) { fmt.Fprintln(g.file, "lockersh:", err) }

// LacksCopier reports whether StartCopier has yet to start a process.
func (g *Log) LacksCopier() bool { return g != nil && g.pipe != nil && !g.pipe.Started() }

// StartCopier must be called before anything is written to the log. It may be repeated.
func (g *Log) StartCopier() error {
	if !g.LacksCopier() {
		return nil
	}
	err := g.pipe.Start()
	if err != nil {
		return fmt.Errorf("--log: %w", err)
	}
	return nil
}

func openRegular(path string) (*os.File, error) {
	info, err := os.Stat(path) // to open a device or a pipe may block
	if err == nil && !info.Mode().IsRegular() {
		return nil, errors.New("it is not a regular file")
	}
	return os.OpenFile(path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
}

// LacksOutput flushes the log, and reports whether some output is missing or may be.
func (g *Log) LacksOutput() bool {
	if g == nil {
		return false
	}
	g.Flush()
	return g.gaps != ""
}

// Flush waits until the file has the job's output so far, and says if some of it is missing.
func (g *Log) Flush() {
	err := g.Copier.Flush()
	if err != nil && err.Error() != g.gaps {
		g.gaps = err.Error()
		fmt.Fprintf(outlet.Stderr(), "lockersh: the log %s is incomplete: %v\n", transport.Printable(transport.FromUTF8(g.Path)), err)
	}
}

// beginFlush, settle and endFlush are the log's part in Set.FlushAll.
func (g *Log) beginFlush() {
	if g != nil {
		g.flushing = true
	}
}

// settle makes all calls that the file server could block, so that Report needs none.
func (g *Log) settle(t *netfs.Task) {
	if g == nil {
		return
	}
	t.Visit(transport.FromUTF8(g.Path))
	g.Copier.Await()
	end, err := g.tail()
	if err == nil {
		g.end = &end
	}
}

func (g *Log) endFlush() (outputLost bool) {
	if g != nil {
		g.flushing = false
	}
	return g.LacksOutput()
}

// Close is for the end of lockersh. The copier stays as long as another process can write to the log.
func (g *Log) Close() {
	if g != nil && g.pipe != nil && !g.flushing {
		g.Flush()
		g.pipe.Close()
	}
}

// Begin notes where the output of a run will start.
func (g *Log) Begin(reopened bool) {
	if g != nil {
		_ = g.StartCopier() // only a job that has failed before its request still lacks it, and says why elsewhere too
		g.Reopened, g.end = reopened, nil
		g.Start, _ = g.seekEnd() // it cannot fail for a regular file
	}
}

// seekEnd does not wait for a file server that the refresh has given up on.
func (g *Log) seekEnd() (int64, error) {
	if g.unrefreshed {
		size, err := netfs.CachedSize(int(g.file.Fd()))
		if err == nil {
			return g.file.Seek(size, io.SeekStart)
		}
	}
	return g.file.Seek(0, io.SeekEnd)
}

// Announce tells the cluster the path, so that it is known even if this host dies.
func (g *Log) Announce(ctx context.Context, l *locker.Locker) {
	if g != nil {
		_ = l.ReportOutput(ctx, transport.Output{Path: transport.FromUTF8(g.Path)}) // Report says if this does not work
	}
}

// Report sends the end of the output to the cluster. Call it before the release: the next holder may
// write to the same file.
//
// The excerpt includes anything that other processes have appended to the file during the job. If the host dies, or no
// server answers within 2 s after the job's end, lockctl logs can only name the file.
func (g *Log) Report(l *locker.Locker, patience time.Duration) {
	if g == nil {
		return
	}
	g.Flush()
	ctx, cancel := context.WithTimeout(context.Background(), min(patience, outputTime))
	defer cancel()
	o, err := g.tail()
	if err == nil {
		err = l.ReportOutput(ctx, o)
	}
	if err != nil && !errors.Is(err, locker.ErrUnsupported) { // IPC::Locker keeps no output
		fmt.Fprintf(outlet.Stderr(), "lockersh: lockctl logs will lack this run, whose output is in %s: %v\n", transport.Printable(o.Path), err)
	}
}

// tail reads the end of the run's output. The offset of the open file is just behind the job's last
// write, even if others have appended more since then. A reopened log has only its size to go by.
func (g *Log) tail() (transport.Output, error) {
	if g.end != nil {
		return *g.end, nil
	}
	if g.reopen != nil {
		err := g.reopen()
		if err != nil {
			return transport.Output{Path: transport.FromUTF8(g.Path)}, err
		}
	}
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

// Inherited returns the log in the shepherd, and makes the file its standard error.
func (g *Log) Inherited() *Log {
	if g == nil {
		return nil
	}
	g.file = os.Stderr
	if g.Copier == "" {
		return g
	}
	g.Reopened = true
	g.reopen = sync.OnceValue(func() error {
		file, err := openRegular(transport.FromUTF8(g.Path))
		if err != nil {
			return err
		}
		defer file.Close()
		return unix.Dup2(int(file.Fd()), syscall.Stderr)
	})
	// The renewals must begin even if the file server hangs. The flush then waits for the file.
	hangs := ServerHangs(g.Path)
	err := netfs.Run(context.Background(), func(*netfs.Task) error { return g.reopen() }, func(netfs.Progress) error { return hangs })
	if err != nil && err != hangs {
		return nil // lockctl logs can only name the file
	}
	return g
}
