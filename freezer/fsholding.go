package freezer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// From the kernel's include/uapi/linux/fs.h. The header declares an int argument, which the
// kernel ignores.
const (
	fifreeze = 0xC0045877
	fithaw   = 0xC0045878
)

// fileSystem is a file system, represented by one of its mounts.
type fileSystem struct {
	*procfs.Mount
	path           string      // the mount point, as the order names it
	mountOrder     int         // index of its first mount in the list of mounts: larger means younger
	fd             int         // the open mount point; it keeps the file system from being unmounted
	frozen         atomic.Bool // we have frozen it, and have to thaw it
	thawedByOthers atomic.Bool // another program has thawed it
	fdMu           sync.Mutex  // held by probeIfOpen and finish, so that finish cannot close fd during that probe
}

// openFS opens what is mounted at a path.
func openFS(mounts []procfs.Mount, path string) (*fileSystem, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	switch {
	case err == unix.ENOENT || err == unix.ENOTDIR || err == unix.ELOOP || err == unix.ENAMETOOLONG:
		return nil, fmt.Errorf("%s: %w: %w", OneLine(path), ErrNotMounted, err)
	case err != nil:
		return nil, fmt.Errorf("open %s: %w", OneLine(path), err)
	}
	f := &fileSystem{path: path, fd: fd}
	root := false
	f.Mount, f.mountOrder, root, err = findMount(mounts, fd)
	if err == nil && !root {
		err = ErrNotMounted
	}
	if err != nil {
		f.close()
		return nil, fmt.Errorf("%s: %w", OneLine(path), err)
	}
	return f, nil
}

// OneLine quotes a name that has control characters, quotes or backslashes, which could
// disturb a terminal or a log. It returns other names unchanged.
func OneLine(name string) string {
	if quoted := strconv.QuoteToGraphic(name); quoted != `"`+name+`"` {
		return quoted
	}
	return name
}

func (f *fileSystem) String() string { return "file system " + OneLine(f.path) }

func (f *fileSystem) close() {
	if f.fd >= 0 {
		_ = unix.Close(f.fd)
		f.fd = -1
	}
}

// ioctl freezes or thaws the file system. It may take as long as the disk needs.
func (f *fileSystem) ioctl(request uint) error { return f.convertError(freezeIoctl(f.fd, request)) }

// convertError converts the kernel's errors to those of this package.
func (f *fileSystem) convertError(err error) error {
	switch {
	case err == nil:
		return nil
	case err == unix.EBUSY:
		err = ErrAlreadyFrozen
	case err == unix.EOPNOTSUPP || err == unix.ENOTTY:
		err = fmt.Errorf("%w: %s", ErrNotSupported, f.Type)
	case err == unix.ENOMEM:
		err = ErrNoMemory
	case err == unix.EPERM:
		err = ErrPermission
	}
	return fmt.Errorf("%s: %w", OneLine(f.path), err)
}

func freezeIoctl(fd int, request uint) error {
	for {
		if err := unix.IoctlSetInt(fd, request, 0); err != unix.EINTR {
			return err
		}
	}
}

func (f *fileSystem) entry() entry {
	return entry{kind: entryFS, inode: f.Dev, path: f.path, source: describeFS(f.Mount)}
}

// fsHolding is the [holding] for all file systems of an order.
type fsHolding struct {
	targets []Target
	systems []*fileSystem // in the sequence in which they are frozen
	thawing atomic.Bool   // thaw has begun
}

func (h *fsHolding) open(at *host) error {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return err
	}
	protectedBy, err := protected(mounts, at.order.Protect)
	if err != nil {
		return err
	}
	for _, t := range h.targets {
		if t.Kind != KindFileSystem {
			continue
		}
		f, err := openFS(mounts, t.Path)
		if err != nil {
			return err
		}
		why, isProtected := protectedBy[f.Dev]
		held := slices.IndexFunc(at.others, func(r record) bool { return slices.ContainsFunc(r.entries, f.matches) })
		twice := slices.ContainsFunc(h.systems, func(s *fileSystem) bool { return s.Dev == f.Dev })
		thawed := false
		if held >= 0 {
			// Another guard's journal lists f, so check whether f is still frozen. A freeze in progress
			// would block probe, but no guard can be freezing now: we have locked the directory of the
			// journals.
			frozen, err := f.probe()
			thawed = err == nil && !frozen
		}
		if isProtected || held >= 0 || twice {
			f.close()
		}
		switch {
		case isProtected:
			return fmt.Errorf("%s: %w: %s is on it", OneLine(t.Path), ErrProtected, OneLine(why))
		case held >= 0:
			return frozenByGuardError(f.path, int(at.others[held].Guard.pid), thawed)
		case !twice:
			h.systems = append(h.systems, f)
		}
	}
	// Freeze the most recent mount first. Suppose that file system B is in an image file on file
	// system A. Freezing B writes to the image, and would block if A were already frozen. So B,
	// which was mounted later, must be frozen before A.
	slices.SortStableFunc(h.systems, func(a, b *fileSystem) int { return cmp.Compare(b.mountOrder, a.mountOrder) })
	return nil
}

// frozenByGuardError is the error for a file system that another guard has frozen. The
// parameter thawed is true if a third program has thawed it since. Even then we can freeze the
// file system only after that guard has noticed the thaw and ended.
func frozenByGuardError(path string, guard int, thawed bool) error {
	err := fmt.Errorf("%s: %w by guard %d", OneLine(path), ErrAlreadyFrozen, guard)
	if thawed {
		err = fmt.Errorf("%w, but another program has thawed it since: try again in a few seconds, when the guard has ended, or run thawfs first", err)
	}
	return err
}

// prepare refuses file systems that are already frozen. It also writes the data of all file
// systems of the order to disk, so that the freeze itself is short.
func (h *fsHolding) prepare(at *host) error {
	for _, f := range h.systems {
		if _, err := f.checkNotFrozen(at.dir); err != nil {
			return err
		}
		if err := unix.Syncfs(f.fd); err != nil {
			return fmt.Errorf("write %s to disk: %w", OneLine(f.path), err)
		}
	}
	return nil
}

// matches reports whether a journal entry is for this file system.
func (f *fileSystem) matches(e entry) bool {
	return e.kind == entryFS && e.inode == f.Dev && e.source == describeFS(f.Mount)
}

func (h *fsHolding) freeze(ctx context.Context, note func(...entry) error, r *Report) error {
	// Write the data to disk first. Then the freeze itself has less to write, and processes
	// wait for a shorter time.
	for _, f := range h.systems {
		done := make(chan error, 1)
		fd := f.fd
		go func() { done <- unix.Syncfs(fd) }()
		select {
		case <-ctx.Done():
			return context.Cause(ctx) // the guard process ends soon, and the goroutine with it
		case err := <-done:
			if err != nil {
				return fmt.Errorf("write %s to disk: %w", OneLine(f.path), err)
			}
		}
	}
	for _, f := range h.systems {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := note(f.entry()); err != nil {
			return err
		}
		// A freeze that has begun cannot be cancelled, and the kernel refuses FITHAW until the
		// freeze is complete. So a deadline that passes during FIFREEZE takes effect late.
		// This delay does no extra harm: processes that write to the file system would have to
		// wait for the same disk anyway.
		if err := f.ioctl(fifreeze); err != nil {
			return err
		}
		f.frozen.Store(true)
		r.FileSystems = append(r.FileSystems, f.path)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return nil
}

// thaw must not take fdMu, or it could deadlock: await holds fdMu during a probe, and the kernel
// may block that probe until the thaw.
//
// A guard must not be killed while it thaws a btrfs. At the thaw, btrfs reads its super block
// again, and a pending SIGKILL makes that fail. btrfs treats the failure as corruption: the file
// system is thawed, but read-only until it is mounted again. Nothing in this package kills a
// guard during a thaw.
func (h *fsHolding) thaw() error {
	h.thawing.Store(true)
	var failed error
	var refused []*fileSystem
	for _, f := range slices.Backward(h.systems) {
		if !f.frozen.Load() {
			continue
		}
		switch err := f.ioctl(fithaw); {
		case errors.Is(err, unix.EINVAL):
			refused = append(refused, f)
		case err != nil:
			failed = errors.Join(failed, err)
			continue
		}
		f.frozen.Store(false)
	}
	for _, f := range refused {
		if !f.frozenByKernel() {
			f.thawedByOthers.Store(true)
		}
	}
	return failed
}

// frozenByKernel reports whether the file system is still frozen after FITHAW has failed with
// EINVAL. Normally EINVAL means that it was not frozen. But there may be two freezes: ours, and
// one by the kernel, for example for a device-mapper snapshot. FITHAW then ends ours, and still
// returns EINVAL (thaw_super_locked in fs/super.c). The kernel ends its own freeze later. This
// behaviour began with Linux 6.8, and lasted until the releases of mid-2026.
func (f *fileSystem) frozenByKernel() bool {
	frozen, err := f.probe()
	return err == nil && frozen
}

// probePause is the time between two checks whether a file system is still frozen. If another
// program thaws and freezes it between two checks, we do not notice.
const probePause = time.Second

// await polls until another program has thawed a file system: the kernel does not report a thaw.
// After that thaw, await clears fileSystem.frozen, so that fsHolding.thaw skips the file system.
// Otherwise our FITHAW could end a new freeze that a third program has begun meanwhile.
func (h *fsHolding) await() string {
	var known []*fileSystem
	for _, f := range h.systems {
		if f.canProbe() {
			known = append(known, f)
		}
	}
	for len(known) > 0 {
		time.Sleep(probePause)
		for _, f := range known {
			frozen, err := f.probeIfOpen()
			switch {
			case h.thawing.Load():
				return ""
			case err == nil && !frozen:
				f.thawedByOthers.Store(true)
				f.frozen.Store(false)
			}
		}
		if lost := h.thawedByOthers(); lost != "" {
			return lost
		}
	}
	return ""
}

// thawedByOthers names the file systems that other programs are known to have thawed.
func (h *fsHolding) thawedByOthers() string {
	var names []string
	for _, f := range h.systems {
		if f.thawedByOthers.Load() {
			names = append(names, f.String())
		}
	}
	return strings.Join(names, ", ")
}

// probeIfOpen calls probe, unless fd is closed. It may run at the same time as finish, which
// closes fd.
func (f *fileSystem) probeIfOpen() (frozen bool, err error) {
	f.fdMu.Lock()
	defer f.fdMu.Unlock()
	if f.fd < 0 {
		return false, unix.EBADF
	}
	return f.probe()
}

// finish closes the directories, because programs that wait for the thaw may want to unmount
// the file systems.
func (h *fsHolding) finish() string {
	for _, f := range h.systems {
		f.fdMu.Lock()
		f.close()
		f.fdMu.Unlock()
	}
	return h.thawedByOthers()
}

func (h *fsHolding) release() { h.finish() }

// journalsOf returns the journals in a directory that list the file system f.
func journalsOf(dir string, f *fileSystem) ([]record, error) {
	all, err := journals(dir)
	return slices.DeleteFunc(all, func(r record) bool { return !slices.ContainsFunc(r.entries, f.matches) }), err
}
