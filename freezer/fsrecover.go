package freezer

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// undoFS thaws a file system that a journal lists. It returns true if the file system was
// still frozen before the call.
func undoFS(e *entry) (bool, error) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return false, err
	}
	var points []string
	for i := range mounts {
		if m := &mounts[i]; m.Dev == e.inode && describeFS(m) == e.source {
			points = append(points, m.Point)
		}
	}
	if len(points) > 0 {
		points = slices.Insert(points, 0, e.path)
	}
	for _, point := range points {
		f, err := openFS(mounts, point)
		if errors.Is(err, ErrNotMounted) {
			continue
		}
		if err != nil {
			return false, err
		}
		defer f.close()
		if !f.matches(*e) {
			continue // another mount covers it
		}
		err = f.ioctl(fithaw)
		if errors.Is(err, unix.EINVAL) {
			return f.frozenByKernel(), nil
		}
		return err == nil, err
	}
	return thawUnmounted(e)
}

// thawUnmounted thaws a file system that is not mounted in our mount namespace. Once a guard is
// dead, its file systems can be unmounted, but that does not thaw them. thawUnmounted mounts the
// file system for a moment, without a mount point (fsmount(2)).
func thawUnmounted(e *entry) (bool, error) {
	fstype, source, _ := strings.Cut(e.source, " ")
	used, err := deviceInUse(source, e.inode)
	if err != nil {
		return false, fmt.Errorf("cannot thaw the %s file system of %s, because it is not mounted here: mount it, or try again where it is mounted: %w", fstype, OneLine(source), err)
	}
	if !used {
		return false, nil
	}
	var failed error
	// The new mount must be read-only if and only if the frozen file system is. We do not know
	// which it is, so try both.
	for _, flag := range []string{"", "ro"} {
		fd, err := mountDetached(fstype, source, flag)
		if err != nil {
			failed = errors.Join(failed, err)
			continue
		}
		err = freezeIoctl(fd, fithaw)
		_ = unix.Close(fd)
		if err == unix.EINVAL {
			return false, nil
		}
		return err == nil, err
	}
	return false, fmt.Errorf("cannot thaw the %s file system of %s, because it is not mounted here: mount it, and try again: %w", fstype, OneLine(source), failed)
}

// deviceInUse reports whether a device is in use, for example mounted. An unused device has no
// frozen file system. deviceInUse returns an error if it cannot tell, for example in a container
// with its own /dev.
func deviceInUse(source string, dev uint64) (bool, error) {
	var st unix.Stat_t
	err := unix.Stat(source, &st)
	onDevice := unix.Major(dev) != 0 // false for btrfs, whose dev is anonymous (major 0) and names no block device
	switch {
	case err == nil && st.Mode&unix.S_IFMT != unix.S_IFBLK:
		return false, errors.New("this path is not a block device")
	case err == nil && onDevice && st.Rdev != dev:
		return false, fmt.Errorf("on this host the path names device %d:%d, but the frozen file system is on device %d:%d",
			unix.Major(st.Rdev), unix.Minor(st.Rdev), unix.Major(dev), unix.Minor(dev))
	case err == unix.ENOENT && onDevice && deviceRemoved(dev):
		return false, nil
	case err != nil:
		return false, err
	}
	fd, err := unix.Open(source, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	switch err {
	case nil:
		return false, unix.Close(fd)
	case unix.EBUSY:
		return true, nil
	case unix.ENXIO, unix.ENODEV, unix.ENOMEDIUM: // the device no longer exists
		return false, nil
	}
	return false, err
}

// deviceRemoved reports whether the kernel certainly has no such device any more.
func deviceRemoved(dev uint64) bool {
	const all = "/sys/dev/block"
	var st unix.Stat_t
	return unix.Stat(all, &st) == nil &&
		unix.Stat(fmt.Sprintf("%s/%d:%d", all, unix.Major(dev), unix.Minor(dev)), &st) == unix.ENOENT
}

// mountDetached mounts a file system without a mount point, and returns its root directory.
// Closing the directory unmounts it.
func mountDetached(fstype, source, flag string) (int, error) {
	fc, err := unix.Fsopen(fstype, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, fmt.Errorf("fsopen: %w", err)
	}
	defer unix.Close(fc)
	err = unix.FsconfigSetString(fc, "source", source)
	if err == nil && flag != "" {
		err = unix.FsconfigSetFlag(fc, flag)
	}
	if err == nil {
		err = unix.FsconfigCreate(fc)
	}
	mnt := -1
	if err == nil {
		mnt, err = unix.Fsmount(fc, unix.FSMOUNT_CLOEXEC, 0)
	}
	if err != nil {
		return -1, fmt.Errorf("mount: %w", err)
	}
	defer unix.Close(mnt)
	return unix.Openat(mnt, ".", unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}
