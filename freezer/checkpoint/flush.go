package checkpoint

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// A saved job believes that its earlier writes are done, and never repeats them. So they must survive a loss
// of power before its checkpoint does. The kernel does not say which files a process has closed, so we flush
// whole file systems. sync(2) would report no error, and would wait for servers that the job has never used.

// flushWrites returns when the job's writes are on stable storage, or when ctx ends.
func flushWrites(ctx context.Context, m *Manifest, pipes []*outerPipe) error {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	dirs := dirsToFlush(m, pipes, mounts)
	go func() { done <- flushFileSystems(ctx, dirs) }() // it ends after ctx, as soon as the kernel returns
	select {
	case err = <-done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// dirsToFlush returns a directory of each file system that may have unwritten data of the job.
func dirsToFlush(m *Manifest, pipes []*outerPipe, mounts []procfs.Mount) []string {
	dirs := slices.Clone(m.risks.tmpdirs)
	for _, f := range m.Files {
		switch {
		case f.Written:
			dirs = append(dirs, filepath.Dir(f.Path))
		case f.Size == 0: // it may be a working directory
			dirs = append(dirs, f.Path)
		}
	}
	for _, p := range pipes {
		if p.log != "" {
			dirs = append(dirs, filepath.Dir(p.log))
		}
	}
	for _, mount := range mounts {
		if cachesClosedFiles(mount.Type) && !mount.HasOption("ro") {
			dirs = append(dirs, mount.Point)
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// cachesClosedFiles reports whether a type of file system may keep the data of a closed file only in memory.
func cachesClosedFiles(kind string) bool {
	kind, _, _ = strings.Cut(kind, ".")
	switch kind {
	case "nfs", "nfs4", "cifs", "smb3", "afs", "fuse": // close(2) sends the data
		return false
	case "autofs": // a look would mount something
		return false
	}
	return true
}

// flushFileSystems skips the paths that are no directories, or that we cannot open.
func flushFileSystems(ctx context.Context, dirs []string) error {
	flushed := map[uint64]bool{}
	for _, path := range dirs {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		dir, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
		if err != nil {
			continue
		}
		info, err := dir.Stat()
		if err == nil && !flushed[idOf(info).device] {
			flushed[idOf(info).device] = true
			err = unix.Syncfs(int(dir.Fd()))
		}
		closeAll(dir)
		if err != nil {
			return fail(Env, unix.EIO, "the file system of %q could not store its pending writes, which may include the job's: %w; check that file system and the job's output", path, err)
		}
	}
	return nil
}
