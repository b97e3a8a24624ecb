// Package fencefile manages the files in which jobs find the fences of their locks.
//
// Its names may change with each release.
//
// A restored job still has its old environment. The fence in that environment belongs to an earlier
// hold. The current fence is in a file, whose path is in the environment too. The path is made from
// the lock's name, so it is the same on every host. Each host has its own file, however. If hosts
// shared the file, a job that has outlived its hold would read the fence that another host wrote
// for the next hold.
//
// A job also locks this file (flock(2)) while it must not be checkpointed. For each step of its
// work, the job locks the file, reads the fence, checks that the step is not done yet, does the
// step, and unlocks the file. If a checkpoint were made between the check and the step, the
// restored job would repeat the step, with an outdated fence.
//
// The file always has the same size, because CRIU refuses to restore a process if a file that it
// had open for reading has changed its size.
package fencefile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	// Variable is the environment variable that contains the path of the job's fence file.
	Variable = "LOCKERSH_FENCE_FILE"
	// Dir is the directory of all fence files.
	Dir = "/run/lockersh"

	suffix = ".fence"
)

// Escape turns a lock's name into a part of a file name. Every byte except ASCII letters,
// digits, "-" and "_" becomes %XX. Different locks get different names.
func Escape(lock string) string {
	var b strings.Builder
	for i := range len(lock) {
		switch c := lock[i]; {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_':
			b.WriteByte(c)
		default:
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// Path returns the path of a lock's fence file.
func Path(lock string) string { return filepath.Join(Dir, Escape(lock)+suffix) }

// Is reports whether a path looks like a result of [Path].
func Is(path string) bool {
	return filepath.Dir(path) == Dir && filepath.Clean(path) == path && strings.HasSuffix(path, suffix)
}

func text(fence uint64) []byte { return fmt.Appendf(nil, "%20d\n", fence) }

// MakeDir creates a directory that every user may enter, whatever the umask is.
func MakeDir(dir string) error {
	err := os.Mkdir(dir, 0o755)
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	if err == nil {
		err = os.Chmod(dir, 0o755)
	}
	return err
}

// Place makes sure that a fence file exists, so that a job that had it open can be restored. If
// the file is missing or has the wrong size, Place writes a new one with fence 0. No hold has
// that fence.
func Place(path string) error {
	if info, err := os.Lstat(path); err == nil && info.Size() == int64(len(text(0))) {
		return nil
	}
	return Replace(path, 0)
}

// Replace atomically replaces the fence file with a new file that contains fence. A process that
// has the old file open does not see the new fence. Every user may read the file.
func Replace(path string, fence uint64) error {
	err := MakeDir(filepath.Dir(path))
	if err == nil {
		err = atomicfile.Write(path, text(fence), 0o644)
	}
	if err != nil {
		return fmt.Errorf("tell the job its fence: %w", err)
	}
	return nil
}

// Tell overwrites the fence in the existing file, so that a restored job that has the file
// open sees the new fence.
func Tell(path string, fence uint64) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(text(fence), 0)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return fmt.Errorf("tell the job its fence: %w", err)
	}
	return nil
}

const (
	// lockTimeout is how long Hold waits for a job to unlock its file.
	lockTimeout  = 10 * time.Second
	pollInterval = time.Millisecond
)

// Hold waits until the job has unlocked its file, and then locks the file until release is called.
// It fails if the file stays locked for 10 seconds.
//
// If a checkpoint is already running, the job's flock of that file waits until the job's memory is copied.
func Hold(ctx context.Context, path string) (release func(), err error) {
	// The path may name another kind of file. Without O_NONBLOCK, opening a FIFO would block.
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		_ = f.Close()
		return nil, cmp.Or(err, fmt.Errorf("%s is not a regular file", path))
	}
	release = sync.OnceFunc(func() { _ = f.Close() })
	for until := time.Now().Add(lockTimeout); ; {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return release, nil
		case err != unix.EWOULDBLOCK && err != unix.EINTR:
			err = fmt.Errorf("lock %s: %w", path, err)
		case ctx.Err() != nil:
			err = context.Cause(ctx)
		case time.Now().After(until):
			err = fmt.Errorf("a job cannot be checkpointed while it has locked its fence file: %s was locked for %v", path, lockTimeout)
		default:
			select {
			case <-ctx.Done():
			case <-time.After(pollInterval):
			}
			continue
		}
		release()
		return nil, err
	}
}
