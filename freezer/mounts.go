package freezer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// describeFS returns the type and the source of the file system. The guard's journal keeps them beside
// the device number, since another file system may get that number later.
func describeFS(m *procfs.Mount) string { return m.Type + " " + m.Source }

// findMount returns the mount of an open file, and whether the file is the root of that mount
// (statx(2)). position is the index in mounts of the oldest mount of the same file system.
func findMount(mounts []procfs.Mount, fd int) (m *procfs.Mount, position int, root bool, err error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st); err != nil {
		return nil, 0, false, fmt.Errorf("find the mount: %w", err)
	}
	if st.Mask&unix.STATX_MNT_ID == 0 || st.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return nil, 0, false, errors.New("find the mount: the kernel is older than 5.8")
	}
	i := slices.IndexFunc(mounts, func(m procfs.Mount) bool { return uint64(m.ID) == st.Mnt_id })
	if i < 0 { // mountinfo leaves out mounts outside our chroot: only the device number is known
		return &procfs.Mount{Dev: unix.Mkdev(st.Dev_major, st.Dev_minor)}, 0, false, nil
	}
	position = slices.IndexFunc(mounts, func(m procfs.Mount) bool { return m.Dev == mounts[i].Dev })
	return &mounts[i], position, st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0, nil
}

// protectVariable is an environment variable. It lists directories whose file systems must
// never be frozen, with colons between them.
const protectVariable = "FREEZER_PROTECT"

// wrongSeparator matches a list of paths that is separated by commas, semicolons or blanks
// instead of colons.
var wrongSeparator = regexp.MustCompile(`[,;\s](/|$)`)

// alwaysProtected lists the directories that the system and the guard need.
var alwaysProtected = []string{"/", "/usr", "/var", "/run", "/tmp"}

// protectDepth limits the recursion of the function protect. One level is a file system that stores
// its data in another one: an image file or an overlay.
const protectDepth = 8

// protected returns the file systems that must not be frozen. The keys are device numbers, so
// that a bind mount cannot bypass the protection. Each value is the reason: a directory or a
// file that must stay writable. more lists further paths to protect.
func protected(mounts []procfs.Mount, more []string) (map[uint64]string, error) {
	named := filepath.SplitList(os.Getenv(protectVariable))
	for _, dir := range named {
		if !filepath.IsAbs(dir) {
			return nil, fmt.Errorf("%w: %s: %q is not an absolute path", ErrOrder, protectVariable, dir)
		}
		if _, err := os.Lstat(dir); err != nil && wrongSeparator.MatchString(dir) {
			return nil, fmt.Errorf("%w: %s: %q does not exist, and looks like a list: separate paths with colons", ErrOrder, protectVariable, dir)
		}
	}
	dirs := slices.Concat(alwaysProtected, named, more)
	swaps, err := os.ReadFile("/proc/swaps")
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(swaps)) {
		if f := strings.Fields(line); len(f) > 1 && f[1] == "file" {
			dirs = append(dirs, procfs.Unescape(f[0]))
		}
	}
	set := map[uint64]string{}
	for _, dir := range dirs {
		if err := protect(set, mounts, dir, dir, protectDepth); err != nil {
			return nil, fmt.Errorf("protect %s: %w", OneLine(dir), err)
		}
	}
	if err := protectServers(set, mounts); err != nil {
		return nil, fmt.Errorf("protect the files of lockerd: %w", err)
	}
	return set, nil
}

// protect adds the file system of a path to set, with why as the reason. If the path does not
// exist, its nearest existing parent counts. If the file system is in an image file or is an
// overlay, protect also adds the file system that stores its data.
func protect(set map[uint64]string, mounts []procfs.Mount, path, why string, depth int) error {
	if !filepath.IsAbs(path) {
		return fmt.Errorf("%w: %q is not an absolute path", ErrOrder, path)
	}
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	for err == unix.ENOENT || err == unix.ENOTDIR {
		path = filepath.Dir(path)
		fd, err = unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	m, _, _, err := findMount(mounts, fd)
	if err != nil {
		return err
	}
	return protectMount(set, mounts, m, fd, why, depth)
}

// protectMount adds the file system of a mount, and the file systems that store its data. The
// parameter fd is any open file in the file system of m. It is used only if m is an overlay,
// and may be -1 otherwise.
func protectMount(set map[uint64]string, mounts []procfs.Mount, m *procfs.Mount, fd int, why string, depth int) error {
	if _, known := set[m.Dev]; !known {
		set[m.Dev] = why
	}
	if depth == 0 {
		return nil
	}
	if m.Type == "overlay" {
		return protectUpper(set, mounts, m, fd, why, depth)
	}
	dev := m.Dev
	var st unix.Stat_t
	if unix.Major(dev) == 0 && unix.Stat(m.Source, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFBLK {
		dev = st.Rdev // for a btrfs, m.Dev has major number 0 and is not the number of the block device
	}
	image, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/loop/backing_file", unix.Major(dev), unix.Minor(dev)))
	if inside := strings.TrimSuffix(string(image), "\n"); err == nil && filepath.IsAbs(inside) {
		return protect(set, mounts, inside, why, depth-1)
	}
	return nil
}

// protectUpper adds the file system that an overlay writes to. The overlay only reads its
// lower file systems, and reading still works while they are frozen.
//
// The option upperdir has the path of the upper directory. That path may be useless here: it may
// belong to another mount namespace, or be relative to an unknown directory. protectUpper
// therefore checks the path by size: statfs(2) on an overlay reports the size of its upper file
// system. If the path does not lead to a file system of that size, protectUpper adds every file
// system of that size.
func protectUpper(set map[uint64]string, mounts []procfs.Mount, m *procfs.Mount, fd int, why string, depth int) error {
	upper := ""
	for o := range strings.SplitSeq(m.Options, ",") {
		if u, ok := strings.CutPrefix(o, "upperdir="); ok {
			upper = procfs.Unescape(u)
		}
	}
	if upper == "" {
		return nil
	}
	var whole, part unix.Statfs_t
	if err := unix.Fstatfs(fd, &whole); err != nil {
		return fmt.Errorf("find the upper file system of the overlay at %s: %w", OneLine(m.Point), err)
	}
	same := func() bool { return part.Blocks == whole.Blocks && part.Bsize == whole.Bsize }
	if filepath.IsAbs(upper) && unix.Statfs(upper, &part) == nil && same() {
		return protect(set, mounts, upper, why, depth-1)
	}
	for i := range mounts {
		on := &mounts[i]
		if _, known := set[on.Dev]; known || strings.HasPrefix(on.Type, "fuse") || !needsDevice(on.Type) {
			continue
		}
		if unix.Statfs(on.Point, &part) == nil && same() {
			if err := protectMount(set, mounts, on, -1, why, depth-1); err != nil {
				return err
			}
		}
	}
	return nil
}
