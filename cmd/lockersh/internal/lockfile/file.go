package lockfile

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// The exit statuses of flock(1) for trouble with the file: see sysexits(3).
const (
	StatusBadFile      = 65
	StatusCannotOpen   = 66
	StatusSystem       = 71
	StatusCannotCreate = 73
)

// A File is an open lock file. Lend and Unlock accept nil, which stands for a call of lockersh.
type File struct {
	Line  *options.FlockLine
	FD    int
	Began time.Time // the time of -w counts from here
	// Enclosing is the keeper of another lock that the caller has on a descriptor, or 0.
	Enclosing int

	path  string // "" for the caller's descriptor
	probe func() int
}

// Inherit returns the file of the caller's descriptor, which this process has under the number fd.
func Inherit(line *options.FlockLine, fd int, began time.Time) *File {
	f := &File{Line: line, FD: fd, Began: began}
	f.probe = sync.OnceValue(f.openProbe)
	return f
}

// Open opens the line's file, and creates it if necessary. After an error, it returns the exit status.
func Open(line *options.FlockLine, began time.Time) (f *File, status int, err error) {
	flags := unix.O_RDONLY
	if line.Fcntl && line.Mode == filelock.Exclusive {
		flags = unix.O_WRONLY | netfs.OnlyForLock
	}
	fd, err := open(line.Path, flags|unix.O_CREAT)
	if err == unix.EISDIR {
		fd, err = open(line.Path, unix.O_RDONLY)
	}
	switch err {
	case nil:
		f = Inherit(line, fd, began)
		f.path = line.Path
		f.reopenOnNetwork()
		return f, 0, nil
	case unix.ENOMEM, unix.EMFILE, unix.ENFILE:
		status = StatusSystem
	case unix.EROFS, unix.ENOSPC:
		status = StatusCannotCreate
	default:
		status = StatusCannotOpen
	}
	return nil, status, fmt.Errorf("cannot open the lock file %s: %w", transport.Printable(line.Path), err)
}

// FindEnclosing sets Enclosing. A keeper is no ancestor of the script's later calls, so the node cannot find it.
func (f *File) FindEnclosing() {
	for _, fd := range reexec.Inherited() {
		if fd == f.FD || fd == unix.Stdout || fd == unix.Stderr {
			continue
		}
		entries, _ := filelock.Of(procfs.Self, fd)
		if len(entries) > 0 && procfs.Of(entries[0].Taker).Argv0() == procfs.DescriptorKeeperName {
			f.Enclosing = entries[0].Taker
			return
		}
	}
}

func open(path string, flags int) (int, error) {
	for {
		fd, err := unix.Open(path, flags|unix.O_NOCTTY|unix.O_CLOEXEC, 0o666)
		if err != unix.EINTR {
			return fd, err
		}
	}
}

// reopenOnNetwork makes the descriptor writable, because NFS needs that for an exclusive lock. A script that locks
// itself stays as it is: the kernel would refuse to execute it.
func (f *File) reopenOnNetwork() {
	if f.Line.Fcntl || f.Line.Mode != filelock.Exclusive || !f.isOnNetwork() || f.isAt(f.Line.Command[0]) {
		return
	}
	fd, err := open(procfs.Self.FDPath(f.FD), unix.O_RDWR|netfs.OnlyForLock)
	if err != nil {
		return // see Lock
	}
	defer unix.Close(fd)
	_ = unix.Dup2(fd, f.FD) // likewise
	unix.CloseOnExec(f.FD)
}

func (f *File) isOnNetwork() bool { return len(netfs.Streams(f.FD)) > 0 }

func (f *File) String() string {
	if f.path == "" {
		return "descriptor " + strconv.Itoa(f.Line.Descriptor)
	}
	return transport.Printable(f.path)
}

// Probe returns another description of the file, or -1: see package filelock. The first call must precede Close.
func (f *File) Probe() int { return f.probe() }

// openProbe avoids a probe that can write, which would keep the file from being executed. Only NFS gets one, and only
// if the file is open for writing anyway.
func (f *File) openProbe() int {
	if !filelock.MayProbe(f.FD) {
		return -1
	}
	flags, _ := unix.FcntlInt(uintptr(f.FD), unix.F_GETFL, 0)
	access := flags & unix.O_ACCMODE
	if access == unix.O_RDONLY || !f.isOnNetwork() {
		access = unix.O_RDONLY
	} else {
		access |= netfs.OnlyForLock
	}
	fd, err := open(procfs.Self.FDPath(f.FD), access)
	if err != nil {
		return -1
	}
	return fd
}

// IsFree reports whether the kernel would grant the line's request now. In doubt, it returns false.
func (f *File) IsFree() bool {
	if f.Probe() >= 0 {
		return f.Line.Test(f.Probe()) == nil
	}
	file, err := filelock.Identify(f.FD, f.Line.Fcntl) // a device, a pipe, or a file that we may not read
	if err != nil {
		return false
	}
	hasNoLock, _ := filelock.Lock{File: file}.HasEnded()
	return hasNoLock
}

// Deadline returns the end of the line's wait, if it has one.
func (f *File) Deadline() (end time.Time, isLimited bool) {
	return f.Began.Add(f.Line.Wait), f.Line.NoWait || f.Line.Wait > 0
}

// A call that must not wait still tries for probeTime, because the probe of another call may have the lock for a moment.
const (
	probeTime  = 40 * time.Millisecond
	probePause = 5 * time.Millisecond
)

// Lock takes the kernel's lock. After the line's wait, the error is filelock.ErrBusy. If the wait ends early, the
// lock may still arrive, so this process must exit soon.
func (f *File) Lock(ctx context.Context) error {
	err := f.lock(ctx, f.Line.Request)
	if err == unix.EBADF && f.path != "" && !f.Line.Fcntl {
		// NFS has no exclusive lock for a file that we cannot write. A shared one still excludes the writers' flock.
		return f.lock(ctx, filelock.Request{Mode: filelock.Shared})
	}
	return err
}

func (f *File) lock(ctx context.Context, r filelock.Request) error {
	err := r.Try(f.FD)
	for until := time.Now().Add(probeTime); err == filelock.ErrBusy && time.Now().Before(until); err = r.Try(f.FD) {
		_ = ctxtime.Sleep(ctx, probePause) // the wait below looks at ctx
		if ctx.Err() != nil {
			break
		}
	}
	if err != filelock.ErrBusy {
		return err
	}
	if end, isLimited := f.Deadline(); isLimited {
		if time.Now().After(end) {
			return err
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadlineCause(ctx, end, filelock.ErrBusy)
		defer cancel()
	}
	answer, fd := make(chan error, 1), f.FD
	go func() { answer <- r.Await(fd) }()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// StatusOf returns the exit status for an error of the kernel's lock.
func StatusOf(err error) int {
	if errors.Is(err, unix.ENOLCK) || errors.Is(err, unix.ENOMEM) {
		return StatusSystem
	}
	return StatusBadFile
}

// Locks returns the description's locks of the line's kind, as far as /proc shows them.
func (f *File) Locks() (own []filelock.Entry) {
	entries, _ := filelock.Of(procfs.Self, f.FD)
	for _, e := range entries {
		if e.File.Fcntl == f.Line.Fcntl {
			own = append(own, e)
		}
	}
	return own
}

// Lend lets the next new program inherit the descriptor, unless the line has -o. Call the result after its start.
func (f *File) Lend() (end func()) {
	if f == nil || f.Line.Close {
		return func() {}
	}
	_, _ = unix.FcntlInt(uintptr(f.FD), unix.F_SETFD, 0) // fails only for a closed descriptor
	return func() { unix.CloseOnExec(f.FD) }
}

// Unlock ends all locks of the line's kind that the description has.
func (f *File) Unlock() {
	if f != nil {
		_ = filelock.Request{Mode: filelock.Unlocked, Fcntl: f.Line.Fcntl}.Try(f.FD) // it fails only if there is no lock
	}
}

// Close closes our descriptor. The lock lasts while other processes have a copy.
func (f *File) Close() {
	_ = unix.Close(f.FD)
	f.FD = -1
}
