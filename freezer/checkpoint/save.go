package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/internal/trust"
)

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
//
// If path is any other symbolic link, the link itself is replaced, not its target. Instead of /dev/stdout, users can give
// cr_checkpoint --fd 1.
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
	for range trust.MaxLinks {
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
