package checkpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// TCP says what becomes of open TCP connections.
type TCP string

const (
	TCPRefuse  TCP = ""        // the checkpoint fails if a process has an open TCP connection
	TCPRestore TCP = "restore" // connections are restored, if the host has the same address and the peer has kept them
	TCPClose   TCP = "close"   // they are closed in the restarted process
)

// Order says which processes to checkpoint, and where to write the checkpoint.
type Order struct {
	Target Target
	File   string    // the file to write; if it exists, it is replaced in one step
	Writer io.Writer // the destination, if File is empty
	// With Exclusive, an existing File is an error. Backup, if set, is the path under which an
	// existing File is kept.
	Exclusive bool
	Backup    string
	// Signal is sent to all processes when the file is on the disk. If Signal is 0 or SIGCONT,
	// the processes run on as soon as CRIU has written their images. With any other signal, they
	// stay frozen until it is sent. A process that catches SIGTERM gets SIGKILL instead of
	// SIGTERM (see signalAll).
	Signal   syscall.Signal
	TCP      TCP
	Compress bool // with zstd
	NoSync   bool // do not wait until the file is on the disk
	// Incremental asks for images of changed memory only. It is not implemented, and always
	// returns an error.
	Incremental bool
	// Timeout is how long it may take to stop all processes, in one attempt. With 0, Checkpoint
	// makes up to six attempts of DefaultTimeout each.
	Timeout time.Duration
	// Copied, if not nil, is called when CRIU has written the images. The file is not on the
	// disk yet. If Signal is 0 or SIGCONT, the processes are running again.
	Copied func()
	Locks  []Lock // recorded in the manifest
	// Reconnect allows the checkpoint even if a standard stream of the job is a pipe whose other end
	// is outside the job. The restart then has to give the job new streams (Plan.Streams).
	Reconnect bool
	// Suspended is recorded in the manifest. It says that the processes end after the checkpoint,
	// and that the cluster keeps their locks until they are restarted from File.
	Suspended bool
	// User is the owner of the new file; nil means root. If User is set, all processes must belong
	// to this user, and the file is written with this user's rights. CRIU then writes its images
	// to Scratch, and the unfinished file is named File + ".part".
	User *User
	// Scratch is the directory for CRIU's images, so it needs room for the processes' memory. Users
	// other than root must not be able to rename or remove root's files in it. "" means os.TempDir.
	// If File is set and User is nil, the directory of File is used instead.
	Scratch string
	Asker   *Asker // the process that asked for its own checkpoint; nil if none did
	// Safe is called when the file is complete, before the signal is sent. If Safe returns an
	// error, the processes run on and the file stays.
	Safe func(*Manifest) error
	CRIU *CRIU // nil to find one
}

// Report describes a finished checkpoint.
type Report struct {
	Manifest *Manifest
	Size     int64         // size of the file, in bytes
	Pause    time.Duration // how long the processes were frozen; 0 if they stayed frozen until the file was on the disk
	Warnings []string      // from CRIU's log
}

// DefaultTimeout is how long one attempt to stop all processes may take.
const DefaultTimeout = 10 * time.Second

func (o *Order) check() error {
	switch {
	case (o.File == "") == (o.Writer == nil):
		return fail(Args, syscall.EINVAL, "a checkpoint needs either a file or a writer to write to, and not both")
	case o.Signal < 0 || o.Signal > 64:
		return fail(Args, syscall.EINVAL, "%d is not a signal number", int(o.Signal))
	case o.TCP != TCPRefuse && o.TCP != TCPRestore && o.TCP != TCPClose:
		return fail(Args, syscall.EINVAL, "%q is not a way to treat open TCP connections: use restore, close, or an empty value, which makes such a connection an error", o.TCP)
	case o.Timeout < 0:
		return fail(Args, syscall.EINVAL, "a timeout of %v is negative", o.Timeout)
	case o.User != nil && (o.File == "" || o.Exclusive || o.Backup != ""):
		return fail(Args, syscall.EINVAL, "a checkpoint with User needs File, and cannot have Exclusive or Backup")
	case o.Exclusive && o.Backup != "":
		return fail(Args, syscall.EINVAL, "Exclusive and Backup exclude each other: with Exclusive there is no old file to keep")
	}
	return nil
}

// keepsFrozen reports whether the processes stay frozen until the file is on the disk.
func (o *Order) keepsFrozen() bool { return o.Signal != 0 && o.Signal != syscall.SIGCONT }

// Checkpoint writes a context file. After an error, or if ctx ends, the processes run on and there
// is no new file. Three errors come after the file is complete, and leave it in place: a failed
// sync of its directory, an error from Safe, and a failure to send the signal. In the last case,
// the signal may have ended or stopped some of the processes.
func Checkpoint(ctx context.Context, o Order) (*Report, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if err := needRoot(); err != nil {
		return nil, err
	}
	if o.CRIU == nil {
		var err error
		if o.CRIU, err = Find(ctx); err != nil {
			return nil, err
		}
	}
	if o.Incremental {
		return nil, o.refuseIncremental(ctx)
	}
	parent := cmp.Or(o.Scratch, os.TempDir())
	if o.File != "" {
		var err error
		if o.File, err = filepath.Abs(o.File); err != nil {
			return nil, classify(err, "find the working directory")
		}
	}
	if o.File != "" && o.User == nil {
		parent = filepath.Dir(o.File)
		if _, err := os.Lstat(o.File); err == nil && o.Exclusive {
			return nil, fail(Args, syscall.EEXIST, "%s already exists", o.File)
		}
		if err := checkReplaceable(o.File); err != nil {
			return nil, err
		}
		if err := o.checkBackup(); err != nil {
			return nil, err
		}
	}
	return o.retry(ctx, func() (*Report, error) {
		private, err := newPrivateDir(parent)
		if err != nil {
			return nil, o.explainFull(classify(err, "make a directory for the images"), parent)
		}
		r, err := o.run(ctx, private)
		if err != nil {
			return nil, o.explainFull(classify(err, fmt.Sprintf("checkpoint %v", o.Target)), parent)
		}
		return r, nil
	})
}

// explainFull rewrites ENOSPC and EDQUOT into an error that names the full directory and says what
// to do. parent is the directory that contains the private directory.
//
// explainFull changes an error only if it comes from writing the images or File. An error from
// Writer, for example, stays unchanged. If File is set and User is nil, all writes go to File's file
// system. An error that names no path then counts as an error of that file system.
func (o *Order) explainFull(err error, parent string) error {
	var e *Error
	if !errors.As(err, &e) || e.Errno != syscall.ENOSPC && e.Errno != syscall.EDQUOT {
		return err
	}
	dir, more := parent, ""
	path := (*os.PathError)(nil)
	named := errors.As(err, &path)
	inPrivateDir := named && (strings.HasPrefix(path.Path, privateDirPrefix()) || strings.HasPrefix(path.Path, filepath.Join(parent, strings.TrimSuffix(privateDirPattern, "*"))))
	switch {
	case o.File != "" && o.User == nil && (inPrivateDir || !named || path.Path == o.File):
		// The images and the file share one file system.
		more = " (twice as much as the processes have in memory), or write to another file system"
	case named && path.Path == o.File:
		dir = filepath.Dir(o.File)
	case !inPrivateDir && e.Log == nil: // the failed write was not to the images
		return err
	case o.Writer != nil && o.Scratch == "":
		more = ", or name another directory in TMPDIR"
	}
	why := "the file system of %s is full"
	if e.Errno == syscall.EDQUOT {
		why = "the quota on the file system of %s is used up"
	}
	full := fail(e.Class, e.Errno, "checkpoint %v: "+why+": make room there%s", o.Target, dir, more)
	full.Log = e.Log
	return full
}

// refuseIncremental returns the reason why incremental checkpoints are impossible.
func (o *Order) refuseIncremental(ctx context.Context) error {
	if !o.CRIU.Supports(ctx, "mem_dirty_track") {
		return fail(Env, syscall.EOPNOTSUPP, "incremental checkpoints need a kernel that tracks changed memory pages (CONFIG_MEM_SOFT_DIRTY), and this one does not")
	}
	return fail(Args, syscall.EOPNOTSUPP, "incremental checkpoints are not implemented")
}

// run makes the checkpoint in a private directory, and then removes the directory.
func (o *Order) run(ctx context.Context, private *privateDir) (r *Report, err error) {
	var dump *criuProcess
	criuEnded := false
	defer func() {
		if dump != nil {
			dump.end(!criuEnded && ctx.Err() != nil)
		} else {
			private.remove()
		}
	}()
	all, err := readTable()
	if err != nil {
		return nil, err
	}
	root, members, err := o.Target.resolve(all)
	if err != nil {
		return nil, err
	}
	args, err := o.arguments(private, root)
	if err != nil {
		return nil, err
	}
	pipes, err := checkPipes(all, members, o.Reconnect, nil)
	if err != nil {
		return nil, err
	}
	seen := risks{tmpdirs: tmpdirs(members)}
	if dump, err = startCRIU(private, o.CRIU.Path, args, o.keepsFrozen()); err != nil {
		return nil, err
	}
	if o.keepsFrozen() {
		err = dump.waitFrozen(ctx)
	} else {
		err = dump.wait(ctx)
		criuEnded = err == nil
	}
	log := readLog(private.path(dumpLog))
	if errors.Is(err, errCRIU) {
		criuEnded = true
		if len(log.errors) == 0 { // a full disk may have kept CRIU from logging
			if err := private.checkWritable(); err != nil {
				return nil, err
			}
		}
		return nil, log.toError().prefix(fmt.Sprintf("checkpoint %v", o.Target))
	}
	if err != nil {
		return nil, err
	}
	if o.Copied != nil {
		o.Copied()
	}
	r = &Report{Warnings: log.warnings, Pause: readPause(private.images())}
	if r.Manifest, err = describe(private.images(), members); err != nil {
		return nil, err
	}
	if o.keepsFrozen() { // check again: the job ran between checkPipes and the freeze
		if pipes, err = recheckPipes(r.Manifest, o.Reconnect, pipes); err != nil {
			return nil, err
		}
	}
	r.Manifest.Target, r.Manifest.TCP, r.Manifest.Locks, r.Manifest.CRIU = o.Target.String(), string(o.TCP), o.Locks, o.CRIU.Version
	r.Manifest.Asker, r.Manifest.Suspended = o.Asker, o.Suspended
	r.Manifest.Streams, seen.pipes = splitPipes(pipes)
	if o.File != "" {
		seen.local = localFiles(r.Manifest.Files, filepath.Dir(o.File), isLocal)
	}
	r.Manifest.risks = seen
	if o.User != nil {
		if err := o.User.checkMayRead(private.images(), r.Manifest); err != nil {
			return nil, err
		}
	}
	if r.Size, err = o.save(ctx, r.Manifest, private); err != nil {
		return nil, err
	}
	if o.Safe != nil {
		if err := o.Safe(r.Manifest); err != nil {
			return nil, err
		}
	}
	if o.Signal == 0 {
		return r, nil
	}
	if o.Signal != syscall.SIGKILL && o.Signal != syscall.SIGSTOP { // CRIU sends these two itself: see arguments
		if err := signalAll(r.Manifest, o.Signal); err != nil {
			return nil, fmt.Errorf("the file is complete, but some processes may still run: %w", err)
		}
	}
	if !o.keepsFrozen() {
		return r, nil
	}
	if err := dump.release(); err != nil {
		return nil, err
	}
	if err := dump.wait(context.WithoutCancel(ctx)); err != nil {
		return nil, fmt.Errorf("the file is complete, but some processes may still run: %w", err)
	}
	criuEnded = true
	return r, nil
}

// ghostLimit is the largest size of a deleted but open file that is saved in the images.
const ghostLimit = "2G"

// arguments returns CRIU's command line.
func (o *Order) arguments(private *privateDir, root int) ([]string, error) {
	args := []string{
		"dump", "--tree", strconv.Itoa(root), "--images-dir", private.images(), "--work-dir", private.images(), "--log-file", private.path(dumpLog), "-v2",
		"--timeout", strconv.Itoa(int(math.Ceil(cmp.Or(o.Timeout, DefaultTimeout).Seconds()))),
		"--shell-job",  // the session leader may be outside the tree
		"--file-locks", // a process may have inherited a file lock from flock(1)
		"--ghost-limit", ghostLimit,
	}
	switch o.TCP {
	case TCPRestore:
		// With --network-lock nftables, CRIU blocks the connections' packets without running another
		// program. But this costs kernel time while the processes are frozen, so the option is given
		// only if connections are to be restored.
		args = append(args, "--tcp-established", "--network-lock", "nftables")
	case TCPClose:
		args = append(args, "--tcp-close")
	}
	switch {
	case o.Signal == syscall.SIGSTOP:
		args = append(args, "--leave-stopped")
	case o.Signal != syscall.SIGKILL:
		args = append(args, "--leave-running")
	}
	cgroup, err := frozenCgroup(root)
	if err != nil {
		return nil, fmt.Errorf("find the cgroup of %d: %w", root, err)
	}
	if cgroup != "" {
		args = append(args, "--freeze-cgroup", cgroup)
	}
	return args, nil
}

// save writes the context file to Writer or File. File is synced, unless NoSync is set.
func (o *Order) save(ctx context.Context, m *Manifest, private *privateDir) (size int64, err error) {
	if err := m.sumParts(private.images()); err != nil {
		return 0, err
	}
	if o.Writer != nil {
		w := &countingWriter{ctx: ctx, w: o.Writer}
		err := writeContext(w, m, private.images(), o.Compress)
		return w.n, err
	}
	if o.User != nil {
		f, err := o.User.create(o.File)
		if err != nil {
			return 0, err
		}
		defer f.close()
		if size, err = o.write(ctx, f.File, m, private); err == nil {
			err = f.publish(!o.NoSync)
		}
		if err != nil {
			f.discard()
		}
		return size, err
	}
	fd, err := unix.Openat(int(private.handle.Fd()), "context", unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return 0, &os.PathError{Op: "create", Path: o.File, Err: err}
	}
	f := os.NewFile(uintptr(fd), o.File)
	defer f.Close()
	if size, err = o.write(ctx, f, m, private); err != nil {
		return 0, err
	}
	if !o.NoSync {
		if err := f.Sync(); err != nil {
			return 0, err
		}
	}
	if ctx.Err() != nil { // the sync may have taken long
		return 0, context.Cause(ctx)
	}
	if err := f.Close(); err != nil {
		return 0, err
	}
	return size, o.publish(private)
}

func (o *Order) write(ctx context.Context, f *os.File, m *Manifest, private *privateDir) (size int64, err error) {
	w := &countingWriter{ctx: ctx, w: f, flush: f}
	if o.NoSync {
		w.flush = nil
	}
	err = writeContext(w, m, private.images(), o.Compress)
	return w.n, err
}

// checkReplaceable refuses to replace a directory, a pipe or a device, or a symbolic link to one.
// It also refuses a link into /proc, even one that leads to a regular file. Without these checks, a
// checkpoint to /dev/stdout, for example, would replace a link that all programs use. path is absolute.
func checkReplaceable(path string) error {
	// If Stat fails, the file is missing, or creating it will fail later with the same error.
	switch st, err := os.Stat(path); {
	case err == nil && st.IsDir():
		return fail(Args, syscall.EISDIR, "%s is a directory", path)
	case err == nil && !st.Mode().IsRegular():
		return fail(Args, syscall.EINVAL, "%s is not a regular file, and a checkpoint would replace it", path)
	case leadsIntoProc(path):
		return fail(Args, syscall.EINVAL, "%s leads into /proc, and a checkpoint would replace the link: name the file itself", path)
	}
	return nil
}

// leadsIntoProc reports whether an absolute path is an entry of a proc file system, or a chain of
// symbolic links to such an entry.
func leadsIntoProc(path string) bool {
	for range maxLinks {
		dir, _ := filepath.Split(path) // not cleaned, because ".." may follow a link
		var fs unix.Statfs_t
		if unix.Statfs(dir, &fs) == nil && fs.Type == unix.PROC_SUPER_MAGIC {
			return true
		}
		var err error
		if path, err = os.Readlink(path); err != nil {
			return false
		}
		if !filepath.IsAbs(path) {
			path = dir + path
		}
	}
	return false
}

// checkBackup returns an error if making the backup would fail or lose a file. It runs before the
// checkpoint begins, and makes o.Backup absolute.
func (o *Order) checkBackup() error {
	if o.Backup == "" {
		return nil
	}
	var err error
	if o.Backup, err = filepath.Abs(o.Backup); err != nil {
		return classify(err, "find the working directory")
	}
	if err := checkReplaceable(o.Backup); err != nil {
		return err
	}
	file, err := os.Lstat(o.File)
	if errors.Is(err, os.ErrNotExist) {
		return nil // there is nothing to keep
	}
	if err != nil {
		return classify(err, "look at the old file")
	}
	backupDir, err := os.Stat(filepath.Dir(o.Backup))
	if err != nil {
		return classify(err, "look at the directory of the backup")
	}
	fileDir, err := os.Stat(filepath.Dir(o.File))
	if err != nil {
		return classify(err, "look at the directory of the file")
	}
	// Because of symbolic links, two paths may name the same directory.
	if os.SameFile(fileDir, backupDir) && filepath.Base(o.Backup) == filepath.Base(o.File) {
		return fail(Args, syscall.EINVAL, "%s cannot be its own backup", o.File)
	}
	if file.Sys().(*syscall.Stat_t).Dev != backupDir.Sys().(*syscall.Stat_t).Dev {
		return fail(Args, syscall.EXDEV, "the backup %s would be on another file system than %s", o.Backup, o.File)
	}
	return nil
}

// publish moves the finished file out of the private directory to its final name.
func (o *Order) publish(private *privateDir) error {
	if o.Backup != "" {
		if err := keepBackup(o.File, o.Backup, private); err != nil {
			return err
		}
	}
	made := private.path("context")
	var err error
	if o.Exclusive {
		err = unix.Renameat2(unix.AT_FDCWD, made, unix.AT_FDCWD, o.File, unix.RENAME_NOREPLACE)
		if err == unix.EINVAL { // NFS and some other file systems lack this flag
			err = unix.Link(made, o.File) // the old name is removed with the private directory
		}
	} else {
		err = os.Rename(made, o.File)
	}
	if err != nil {
		return fmt.Errorf("rename the finished checkpoint to %s: %w", o.File, err)
	}
	if o.NoSync {
		return nil
	}
	dir, err := os.Open(filepath.Dir(o.File))
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// keepBackup keeps the old checkpoint, file, under the path backup. It makes a hard link instead of
// renaming, so that the path file never disappears. An older backup is replaced atomically.
func keepBackup(file, backup string, private *privateDir) error {
	err := os.Link(file, private.path("old"))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = os.Rename(private.path("old"), backup)
	}
	if err != nil {
		return fmt.Errorf("keep %s as %s: %w", file, backup, err)
	}
	return nil
}

// countingWriter counts the written bytes, and fails when ctx ends. If flush is set, it starts the
// writeback of that file every flushEvery bytes, so that the final fsync has less to do.
type countingWriter struct {
	ctx     context.Context
	w       io.Writer
	n       int64
	flush   *os.File
	flushed int64
}

const flushEvery = 16 << 20

func (c *countingWriter) Write(p []byte) (int, error) {
	if c.ctx.Err() != nil {
		return 0, context.Cause(c.ctx)
	}
	n, err := c.w.Write(p)
	c.n += int64(n)
	if c.flush != nil && c.n-c.flushed >= flushEvery {
		// An error here is reported again by the final fsync.
		_ = unix.SyncFileRange(int(c.flush.Fd()), c.flushed, c.n-c.flushed, unix.SYNC_FILE_RANGE_WRITE)
		c.flushed = c.n
	}
	return n, err
}
