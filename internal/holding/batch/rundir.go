package batch

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
)

// userDirPrefix and a user's id name that user's RunDir. The path must be the same on all hosts, and
// outlast a login. XDG_RUNTIME_DIR and TMPDIR promise neither.
const userDirPrefix = "/tmp/lockersh-"

// RunDir returns the directory for the fence files and the sockets of this user's jobs.
func RunDir() string {
	if uid := os.Geteuid(); uid != 0 {
		return userDirPrefix + strconv.Itoa(uid)
	}
	return fencefile.Dir
}

// InUserDir reports whether a path is in the RunDir of an ordinary user.
func InUserDir(path string) bool { return strings.HasPrefix(path, userDirPrefix) }

// FencePath returns the fence file of this user's job with the given lock.
func FencePath(lock string) string {
	return filepath.Join(RunDir(), filepath.Base(fencefile.Path(lock)))
}

// SlotsVariable names the file that has the job's current value of LOCKER_SLOTS.
const SlotsVariable = "LOCKERSH_SLOTS_FILE"

const (
	slotsSuffix = ".slots"
	holdsSuffix = ".holds" // that of outer.File, whose package the freezer must not link
)

// SlotsPath returns the file of SlotsVariable for this user's job with the given lock.
func SlotsPath(lock string) string {
	fencePath := FencePath(lock)
	return strings.TrimSuffix(fencePath, filepath.Ext(fencePath)) + slotsSuffix
}

// IsHoldFile reports whether a path is a fence file, a slots file or an outer.File. lockersh writes these anew for each hold.
func IsHoldFile(path string) bool {
	inRunDir := InUserDir(path) || filepath.Dir(path) == fencefile.Dir
	besideFence := strings.HasSuffix(path, slotsSuffix) || strings.HasSuffix(path, holdsSuffix)
	return inRunDir && (besideFence || fencefile.Is(filepath.Join(fencefile.Dir, filepath.Base(path))))
}

// OpenRunDir creates RunDir if it is missing. While the result is open, systemd-tmpfiles(8) leaves the
// directory's files alone, because it skips a locked directory.
//
// If another user owns the directory, or others may write to it, lockersh does not start the job, and tells the user to
// remove the directory.
func OpenRunDir() (*os.File, error) {
	if os.Geteuid() != 0 {
		return openOwnDir(RunDir())
	}
	if err := fencefile.MakeDir(fencefile.Dir); err != nil {
		return nil, err
	}
	return os.Open(fencefile.Dir)
}

// openOwnDir creates, checks and locks a private directory in a place where all users can write.
func openOwnDir(path string) (*os.File, error) {
	if err := os.Mkdir(path, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return nil, err
	}
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() || info.Mode()&0o022 != 0 {
		return nil, fmt.Errorf("%s must be a directory that only you can change: remove it, or ask an administrator to", path)
	}
	dir, err := os.Open(path)
	if err == nil {
		_ = syscall.Flock(int(dir.Fd()), syscall.LOCK_SH) // the job also works without the lock
	}
	return dir, err
}
