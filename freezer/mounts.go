package freezer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// mount is a line of proc_pid_mountinfo(5).
type mount struct {
	id int
	// dev is the device number of the file system, the same for all its mounts. It is not
	// always the number from stat(2), which differs for each btrfs subvolume.
	dev           uint64
	root, point   string // root is the directory in the file system that is mounted at point
	fstype        string
	source, super string // super lists the super block's options, separated by commas
}

// maxMounts limits the size of a mountinfo file, in bytes. It is enough for a hundred thousand
// mounts.
const maxMounts = 32 << 20

// readMounts lists the mounts that can be seen, in the order in which they were made.
func readMounts() ([]mount, error) { return mountsOf("/proc/self") }

// mountsOf lists the mounts that a process sees. proc is its directory in /proc.
func mountsOf(proc string) ([]mount, error) {
	f, err := os.Open(proc + "/mountinfo")
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxMounts+1))
	if err == nil && len(text) > maxMounts {
		err = fmt.Errorf("more than %d bytes", maxMounts)
	}
	if err != nil {
		return nil, fmt.Errorf("read the mounts: %w", err)
	}
	return parseMounts(text)
}

func parseMounts(text []byte) (all []mount, err error) {
	for line := range bytes.Lines(text) {
		before, after, ok := strings.Cut(strings.TrimSuffix(string(line), "\n"), " - ")
		f, g := strings.Split(before, " "), strings.Split(after, " ")
		if !ok || len(f) < 6 || len(g) < 3 {
			return nil, fmt.Errorf("%.80q is not a line of mountinfo", line)
		}
		m := mount{root: unescape(f[3]), point: unescape(f[4]), fstype: g[0], source: unescape(g[1]), super: g[2]}
		major, minor, _ := strings.Cut(f[2], ":")
		var ma, mi uint64
		var errs [3]error
		m.id, errs[0] = strconv.Atoi(f[0])
		ma, errs[1] = strconv.ParseUint(major, 10, 32)
		mi, errs[2] = strconv.ParseUint(minor, 10, 32)
		if err := errors.Join(errs[:]...); err != nil {
			return nil, fmt.Errorf("%.80q is not a line of mountinfo: %w", line, err)
		}
		m.dev = unix.Mkdev(uint32(ma), uint32(mi))
		all = append(all, m)
	}
	return all, nil
}

// unescape decodes octal escapes in a path, such as \040 for a blank.
func unescape(s string) string {
	if !strings.Contains(s, `\`) {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' && i+3 < len(s) {
			if n, err := strconv.ParseUint(s[i+1:i+4], 8, 8); err == nil {
				b.WriteByte(byte(n))
				i += 3
				continue
			}
		}
		b.WriteByte(s[i])
	}
	return b.String()
}

// hasOption reports whether the file system has an option.
func (m *mount) hasOption(name string) bool {
	for o := range strings.SplitSeq(m.super, ",") {
		if o == name {
			return true
		}
	}
	return false
}

// describe returns the type and the source of the file system. The guard's journal keeps them beside
// the device number, since another file system may get that number later.
func (m *mount) describe() string { return m.fstype + " " + m.source }

// findMount returns the mount of an open file, and whether the file is the root of that mount
// (statx(2)). position is the index in mounts of the oldest mount of the same file system.
func findMount(mounts []mount, fd int) (m *mount, position int, root bool, err error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &st); err != nil {
		return nil, 0, false, fmt.Errorf("find the mount: %w", err)
	}
	if st.Mask&unix.STATX_MNT_ID == 0 || st.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT == 0 {
		return nil, 0, false, errors.New("find the mount: the kernel is older than 5.8")
	}
	i := slices.IndexFunc(mounts, func(m mount) bool { return uint64(m.id) == st.Mnt_id })
	if i < 0 { // mountinfo leaves out mounts outside our chroot: only the device number is known
		return &mount{dev: unix.Mkdev(st.Dev_major, st.Dev_minor)}, 0, false, nil
	}
	position = slices.IndexFunc(mounts, func(m mount) bool { return m.dev == mounts[i].dev })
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
func protected(mounts []mount, more []string) (map[uint64]string, error) {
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
			dirs = append(dirs, unescape(f[0]))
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
func protect(set map[uint64]string, mounts []mount, path, why string, depth int) error {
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
func protectMount(set map[uint64]string, mounts []mount, m *mount, fd int, why string, depth int) error {
	if _, known := set[m.dev]; !known {
		set[m.dev] = why
	}
	if depth == 0 {
		return nil
	}
	if m.fstype == "overlay" {
		return protectUpper(set, mounts, m, fd, why, depth)
	}
	dev := m.dev
	var st unix.Stat_t
	if unix.Major(dev) == 0 && unix.Stat(m.source, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFBLK {
		dev = st.Rdev // for a btrfs, m.dev has major number 0 and is not the number of the block device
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
func protectUpper(set map[uint64]string, mounts []mount, m *mount, fd int, why string, depth int) error {
	upper := ""
	for o := range strings.SplitSeq(m.super, ",") {
		if u, ok := strings.CutPrefix(o, "upperdir="); ok {
			upper = unescape(u)
		}
	}
	if upper == "" {
		return nil
	}
	var whole, part unix.Statfs_t
	if err := unix.Fstatfs(fd, &whole); err != nil {
		return fmt.Errorf("find the upper file system of the overlay at %s: %w", OneLine(m.point), err)
	}
	same := func() bool { return part.Blocks == whole.Blocks && part.Bsize == whole.Bsize }
	if filepath.IsAbs(upper) && unix.Statfs(upper, &part) == nil && same() {
		return protect(set, mounts, upper, why, depth-1)
	}
	for i := range mounts {
		on := &mounts[i]
		if _, known := set[on.dev]; known || strings.HasPrefix(on.fstype, "fuse") || !needsDevice(on.fstype) {
			continue
		}
		if unix.Statfs(on.point, &part) == nil && same() {
			if err := protectMount(set, mounts, on, -1, why, depth-1); err != nil {
				return err
			}
		}
	}
	return nil
}
