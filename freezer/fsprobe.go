package freezer

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// C strings for system calls. They are allocated only once, because a guard probes every second
// and rarely collects garbage.
var (
	emptyPath  = []byte("\x00")
	norecovery = []byte("norecovery\x00")
	inode32    = []byte("inode32\x00")
)

// probe asks the kernel whether a file system is frozen. The kernel has no call for this
// question. But if the file system is frozen, the kernel refuses a change of its options with
// EBUSY, before it looks at the options. So probe asks for an empty change, one that names no
// option (fspick(2), fsconfig(2)).
func (f *fileSystem) probe() (bool, error) {
	if !f.canProbe() {
		if !needsDevice(f.Type) {
			return false, fmt.Errorf("%w: %s", ErrNotSupported, f.Type)
		}
		return false, fmt.Errorf("%w: the kernel does not report this for %s", ErrUnknown, f.Type)
	}
	pick, _, errno := unix.Syscall(unix.SYS_FSPICK, uintptr(f.fd), uintptr(unsafe.Pointer(&emptyPath[0])), unix.FSPICK_EMPTY_PATH|unix.FSPICK_CLOEXEC)
	if errno != 0 {
		return false, fmt.Errorf("check whether this %s is frozen: %w", f.Type, errno)
	}
	defer unix.Close(int(pick))
	if f.Type == "xfs" {
		// On XFS, an empty change is not a no-op: it would turn inode32 into inode64. So probe
		// also asks for the option norecovery. A writable file system refuses this option, and
		// then changes nothing. But a read-only file system accepts the option and applies the
		// change. So if inode32 is set, probe asks for inode32 too.
		err := setFlag(int(pick), norecovery)
		if err == nil && f.HasOption("inode32") {
			err = setFlag(int(pick), inode32)
		}
		if err != nil {
			return false, fmt.Errorf("check whether this %s is frozen: %w", f.Type, err)
		}
	}
	switch err := unix.FsconfigReconfigure(int(pick)); err {
	case unix.EBUSY:
		return true, nil
	case nil, unix.EINVAL, unix.EROFS:
		// The kernel checks for a freeze before it looks at the options, so any of these
		// results means that the file system is not frozen. The two errors come from XFS, which
		// refuses norecovery, and from any file system that an error has made read-only.
		return false, nil
	default:
		return false, fmt.Errorf("check whether this %s is frozen: %w", f.Type, err)
	}
}

// canProbe reports whether probe gives the right answer for this type of file system, without
// side effects.
func (f *fileSystem) canProbe() bool {
	return slices.Contains([]string{"ext2", "ext3", "ext4", "xfs", "btrfs"}, f.Type)
}

// setFlag is unix.FsconfigSetFlag without its allocation.
func setFlag(fd int, name []byte) error {
	_, _, errno := unix.Syscall6(unix.SYS_FSCONFIG, uintptr(fd), unix.FSCONFIG_SET_FLAG, uintptr(unsafe.Pointer(&name[0])), 0, 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// needsDevice reports whether file systems of a type are on block devices (proc_filesystems(5)).
// It returns true if it cannot tell. We assume that the other types, such as tmpfs, cannot be
// frozen.
func needsDevice(fstype string) bool {
	text, err := os.ReadFile("/proc/filesystems")
	if err != nil {
		return true
	}
	for line := range bytes.Lines(text) {
		if name, ok := strings.CutPrefix(strings.TrimSuffix(string(line), "\n"), "nodev\t"); ok && name == fstype {
			return false
		}
	}
	return true
}
