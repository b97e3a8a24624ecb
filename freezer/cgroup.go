package freezer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// cgroup freezes and thaws one cgroup. It implements [holding]. The kernel does the freezing
// (cgroup.freeze in the kernel's Documentation/admin-guide/cgroup-v2.rst). Neither the cgroup's
// processes nor their parents notice anything. Processes that join the cgroup meanwhile are
// frozen as well.
type cgroup struct {
	path           string
	order          *Order
	inode          uint64
	control, event int    // cgroup.freeze and cgroup.events; -1 before open
	mustThaw       bool   // we have frozen the cgroup, and have to thaw it
	frozen         bool   // the cgroup is frozen, whether we froze it or found it frozen
	thawedByOthers string // describes what another program thawed before us; empty if nothing
}

// cgroupAt returns a cgroup that is not open yet.
func cgroupAt(path string) *cgroup {
	return &cgroup{path: filepath.Clean(path), control: -1, event: -1}
}

func (c *cgroup) open(h *host) error {
	// The kernel freezes every process in a cgroup. So refuse the cgroup if one of its
	// processes has to keep running. These are the same processes that a freeze by signals
	// never stops.
	s, err := newScope(&Order{Except: h.order.Except, Ancestors: h.order.Ancestors}, h.requester, h.guards())
	if err != nil {
		return err
	}
	c.order = h.order
	if err := c.openFiles(s.excludedPIDs()); err != nil {
		return err
	}
	for i := range h.others {
		for _, e := range h.others[i].entries {
			if e.kind == entryCgroup && e.inode == c.inode {
				return h.others[i].heldError()
			}
		}
	}
	return nil
}

// openCgroup opens a cgroup. The error is ErrSelf if one of the excluded processes is in it.
func openCgroup(path string, excluded []int32) (*cgroup, error) {
	c := cgroupAt(path)
	if err := c.openFiles(excluded); err != nil {
		c.release()
		return nil, err
	}
	return c, nil
}

func (c *cgroup) openFiles(excluded []int32) error {
	dir, err := unix.Open(c.path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%w: open %s: %w", ErrNoTarget, OneLine(c.path), err)
	}
	defer unix.Close(dir)
	var fs unix.Statfs_t
	if err := unix.Fstatfs(dir, &fs); err != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC {
		return fmt.Errorf("%w: %s is not a cgroup of version 2", ErrNoTarget, OneLine(c.path))
	}
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return fmt.Errorf("stat %s: %w", OneLine(c.path), err)
	}
	c.inode = st.Ino
	device := st.Dev
	c.control, err = unix.Openat(dir, "cgroup.freeze", unix.O_RDWR|unix.O_CLOEXEC, 0)
	switch {
	case err == unix.ENOENT:
		return fmt.Errorf("%w: %s cannot be frozen, because it is the root cgroup, or the kernel is older than 5.2", ErrNoTarget, OneLine(c.path))
	case err == unix.EACCES || err == unix.EPERM:
		return fmt.Errorf("%w: %s: %w", ErrPermission, OneLine(c.path), err)
	case err != nil:
		return fmt.Errorf("open cgroup.freeze of %s: %w", OneLine(c.path), err)
	}
	c.event, err = unix.Openat(dir, "cgroup.events", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open cgroup.events of %s: %w", OneLine(c.path), err)
	}
	for _, pid := range excluded {
		home, err := cgroupOf(pid)
		if procfs.Gone(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("find the cgroup of process %d: %w", pid, err)
		}
		// Compare inodes, because a cgroup may have several paths. Compare devices too, because
		// the directories above the cgroup mount belong to other file systems.
		for dir := home; ; dir = filepath.Dir(dir) {
			if unix.Stat(dir, &st) == nil && st.Ino == c.inode && st.Dev == device {
				return fmt.Errorf("%w: process %d is in cgroup %s", ErrSelf, pid, OneLine(c.path))
			}
			if len(dir) <= 1 {
				break
			}
		}
	}
	return nil
}

func (c *cgroup) prepare(*host) error { return nil }

// freeze returns when all processes are frozen. Its time limit is Order.Patience or one second,
// whichever is longer. If the limit passes, it adds the processes in uninterruptible sleep to r, and
// fails unless Order.Partial is set.
func (c *cgroup) freeze(ctx context.Context, note func(...entry) error, r *Report) error {
	running, err := c.isSetToRun()
	if err != nil {
		return err
	}
	if running { // a cgroup that was frozen before must stay frozen after our thaw
		if err := note(entry{kind: entryCgroup, inode: c.inode, path: c.path}); err != nil {
			return err
		}
		c.mustThaw = true
		if err := c.write("1"); err != nil {
			return err
		}
		r.Cgroups = append(r.Cgroups, c.path)
	}
	for until := time.Now().Add(max(c.order.patience(), time.Second)); ; {
		frozen, err := isFrozen(c.event)
		if err != nil {
			return err
		}
		if frozen {
			c.frozen = true
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if time.Now().After(until) {
			err := c.reportRunning(r)
			c.frozen = err == nil
			return err
		}
		// POLLPRI reports changes since the last read.
		polls := []unix.PollFd{{Fd: int32(c.event), Events: unix.POLLPRI}}
		if _, err := unix.Poll(polls, 20); err != nil && err != unix.EINTR {
			return fmt.Errorf("wait for %s: %w", OneLine(c.path), err)
		}
	}
}

// reportRunning adds to the report the processes that keep the cgroup from being frozen. It
// returns an error unless the order is partial.
func (c *cgroup) reportRunning(r *Report) error {
	found := 0
	for _, pid := range cgroupPIDs(c.path) {
		if s, err := procfs.Read(int(pid)); err == nil && s.State == 'D' {
			found++
			r.addUnstoppable(describe(&s, "is in uninterruptible sleep"))
		}
	}
	if c.order.Partial {
		if found == 0 {
			r.Running++
		}
		return nil
	}
	if found == 0 {
		return fmt.Errorf("%w: the kernel has not frozen the cgroup %s in time", ErrUnstoppable, OneLine(c.path))
	}
	return fmt.Errorf("%w: %d processes of cgroup %s are in uninterruptible sleep", ErrUnstoppable, found, OneLine(c.path))
}

// cgroupPIDs lists the processes of a cgroup and all below it.
func cgroupPIDs(path string) (pids []int32) {
	_ = filepath.WalkDir(path, func(p string, d os.DirEntry, err error) error {
		if err != nil || d.Name() != "cgroup.procs" {
			return nil
		}
		f, err := os.Open(p)
		if err != nil {
			return nil // the cgroup was removed
		}
		defer f.Close()
		for lines := bufio.NewScanner(f); lines.Scan(); {
			if pid, ok := procfs.Number(lines.Bytes(), 31); ok && pid > 0 {
				pids = append(pids, int32(pid))
			}
		}
		return nil
	})
	return pids
}

// isSetToRun reports whether cgroup.freeze is 0: the kernel was not told to freeze the cgroup,
// or was told to thaw it.
func (c *cgroup) isSetToRun() (bool, error) {
	var text [8]byte
	n, err := unix.Pread(c.control, text[:], 0)
	if err != nil {
		return false, fmt.Errorf("read cgroup.freeze of %s: %w", OneLine(c.path), err)
	}
	return strings.TrimSpace(string(text[:n])) == "0", nil
}

// detectThaw returns a description of the cgroup if another program has thawed it, else "". It
// checks cgroup.freeze, because cgroup.events is not reliable for this: that file also says "not
// frozen" for a moment when a process of the cgroup is killed, or a process is moved in. If
// another program thaws and freezes the cgroup between two of our checks, we do not notice.
func (c *cgroup) detectThaw() string {
	// The poll(2) in await reports only changes since the last read of cgroup.events, so read
	// that file before cgroup.freeze. In the opposite order, a thaw between the two reads would be
	// lost: it would come too late for our check of cgroup.freeze, and too early for the poll.
	if _, err := isFrozen(c.event); err != nil {
		return "" // the cgroup was removed, so it had no processes
	}
	if running, err := c.isSetToRun(); err != nil || !running {
		return ""
	}
	return "cgroup " + OneLine(c.path)
}

// thaw undoes freeze.
func (c *cgroup) thaw() error {
	if c.frozen && c.thawedByOthers == "" {
		c.thawedByOthers = c.detectThaw()
	}
	c.frozen = false
	if !c.mustThaw {
		return nil
	}
	err := c.write("0")
	if errors.Is(err, unix.ENODEV) { // it was removed
		err = nil
	}
	c.mustThaw = err != nil
	return err
}

// await sleeps in poll(2) until the kernel reports a change of cgroup.events, so it needs no
// timer.
func (c *cgroup) await() string {
	polls := []unix.PollFd{{Fd: int32(c.event), Events: unix.POLLPRI}}
	for {
		// detectThaw finds earlier changes. The poll then reports later ones.
		if what := c.detectThaw(); what != "" {
			return what
		}
		if _, err := unix.Poll(polls, -1); err != nil && err != unix.EINTR {
			return "" // thaw calls detectThaw again
		}
		// Stop if the cgroup was removed. Each poll would return at once, and this loop would
		// spin until the thaw.
		if _, err := isFrozen(c.event); err != nil {
			return ""
		}
	}
}

func (c *cgroup) finish() string { return c.thawedByOthers }

func (c *cgroup) write(text string) error {
	if _, err := unix.Pwrite(c.control, []byte(text), 0); err != nil {
		return fmt.Errorf("write %s to cgroup.freeze of %s: %w", text, OneLine(c.path), err)
	}
	return nil
}

func (c *cgroup) release() {
	for _, fd := range []int{c.control, c.event} {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}

// isFrozen reports whether the open file cgroup.events says that all processes are frozen.
func isFrozen(event int) (bool, error) {
	var buf [256]byte
	n, err := unix.Pread(event, buf[:], 0)
	if err != nil {
		return false, fmt.Errorf("read cgroup.events: %w", err)
	}
	return bytes.Contains(buf[:n], []byte("frozen 1")), nil
}

// cgroupOf returns the directory of the cgroup (version 2) that a process is in.
func cgroupOf(pid int32) (string, error) {
	path, err := procfs.Of(pid).Cgroup()
	if err != nil {
		return "", err
	}
	if path == "" {
		return "", errors.New("this host has no cgroups of version 2")
	}
	mount, err := cgroupMount()
	if err != nil {
		return "", err
	}
	return filepath.Join(mount, path), nil
}

// cgroupMount returns the directory where cgroups of version 2 are mounted
// (proc_pid_mountinfo(5)).
func cgroupMount() (string, error) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return "", err
	}
	for _, m := range mounts {
		if m.Type == "cgroup2" && m.Root == "/" {
			return m.Point, nil
		}
	}
	return "", errors.New("no cgroups of version 2 are mounted")
}

// inFrozenCgroup reports whether a process does not run because its cgroup is frozen.
// proc_pid_stat(5) shows such a process as sleeping.
func inFrozenCgroup(pid int32) bool {
	dir, err := cgroupOf(pid)
	if err != nil {
		return false
	}
	fd, err := unix.Open(dir+"/cgroup.events", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	frozen, err := isFrozen(fd)
	return err == nil && frozen
}
