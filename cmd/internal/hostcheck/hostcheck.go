// Package hostcheck has the checks of lockctl doctor that need no lockerd. Each check looks at one
// thing that jobs, freezes or checkpoints need on this host, and says what to do if it is missing.
package hostcheck

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/criugrant"
	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// The values of Result.State.
const (
	StateFine    = "ok"
	StateLimited = "limited"
	StateMissing = "missing"
)

// Result is the outcome of a check.
type Result struct {
	State string `json:"state"`
	Found string `json:"found,omitempty"`
	Do    string `json:"do,omitempty"` // advice for the user, unless State is StateFine
}

// Fine returns the result for a requirement that is met.
func Fine(format string, args ...any) Result {
	return Result{StateFine, fmt.Sprintf(format, args...), ""}
}

// Limited returns the result for a feature that works, but not in all cases.
func Limited(do, format string, args ...any) Result {
	return Result{StateLimited, fmt.Sprintf(format, args...), do}
}

// Missing returns the result for a requirement that is not met.
func Missing(do, format string, args ...any) Result {
	return Result{StateMissing, fmt.Sprintf(format, args...), do}
}

// Root checks that this process runs as root.
func Root(context.Context) Result {
	if uid := os.Geteuid(); uid != 0 {
		return Missing("run lockctl doctor as root; lockerd with --executors needs root too", "lockctl runs as user %d", uid)
	}
	return Fine("lockctl runs as root")
}

// Proc checks that /proc shows our pid namespace.
func Proc(context.Context) Result {
	if procfs.Check() != nil {
		return Missing("mount -t proc proc /proc", "/proc does not show our pid namespace")
	}
	return Fine("/proc shows our pid namespace")
}

// PIDFD checks that we can signal a process through a pidfd.
func PIDFD(context.Context) Result {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err == nil {
		err = unix.PidfdSendSignal(fd, 0, nil, 0)
		_ = unix.Close(fd)
	}
	if err != nil {
		return Missing("use Linux 5.3 or later, and let containers call pidfd_open", "no pidfds (%v)", err)
	}
	return Fine("the kernel has pidfds")
}

// Cgroups checks that the host has a cgroup that can be frozen.
func Cgroups(context.Context) Result {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return Missing("mount -t proc proc /proc", "%v", err)
	}
	return cgroupsIn(mounts)
}

func cgroupsIn(mounts []procfs.Mount) Result {
	i := slices.IndexFunc(mounts, func(m procfs.Mount) bool { return m.Type == "cgroup2" })
	if i < 0 {
		return Limited("mount -t cgroup2 none /sys/fs/cgroup; processes can also be frozen without cgroups", "no cgroups of version 2 are mounted")
	}
	at := mounts[i].Point
	// The root cgroup has no cgroup.freeze, so look one level below as well.
	found, _ := filepath.Glob(filepath.Join(at, "cgroup.freeze"))
	if len(found) == 0 {
		found, _ = filepath.Glob(filepath.Join(at, "*", "cgroup.freeze"))
	}
	if len(found) == 0 {
		return Limited("make a cgroup below it (this needs Linux 5.2 or later); processes can also be frozen without cgroups", "%s has no cgroup that can be frozen", at)
	}
	return Fine("%s", at)
}

// freezable are file system types that support FIFREEZE (ioctl_fs(2)).
var freezable = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "jfs", "nilfs2", "gfs2", "bcachefs"}

// FileSystems checks that the host has a file system that can be frozen.
func FileSystems(context.Context) Result {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return Missing("mount -t proc proc /proc", "%v", err)
	}
	return fileSystemsIn(mounts)
}

func fileSystemsIn(mounts []procfs.Mount) Result {
	var found []string
	for _, m := range mounts {
		if slices.Contains(freezable, m.Type) {
			found = append(found, m.Point+" ("+m.Type+")")
		}
	}
	if len(found) == 0 {
		return Missing("put the data on ext4, xfs or btrfs", "no file system that can be frozen is mounted")
	}
	const most = 5
	more := ""
	if len(found) > most {
		more = fmt.Sprintf(" and %d more", len(found)-most)
		found = found[:most]
	}
	return Fine("%s%s", strings.Join(found, ", "), more)
}

// Kernel checks that the kernel lets ordinary users make checkpoints.
func Kernel(context.Context) Result {
	return forUsers(criugrant.Kernel(), "the kernel has CAP_CHECKPOINT_RESTORE")
}

// Yama checks that Yama lets ordinary users make checkpoints.
func Yama(context.Context) Result {
	return forUsers(criugrant.Yama(), "users may trace their own processes")
}

// forUsers returns the result for a requirement that root does not have.
func forUsers(lack *criugrant.Lack, fine string) Result {
	switch {
	case lack == nil:
		return Fine("%s", fine)
	case os.Geteuid() == 0:
		return Limited(lack.Do, "only root can make checkpoints, because %s", lack.Found)
	}
	return Missing(lack.Do, "%s", lack.Found)
}

// grant checks that an ordinary user's CRIU gets its capability.
func grant(ctx context.Context) Result {
	criu, err := checkpoint.Find(ctx)
	lack, _ := errors.AsType[*criugrant.Lack](err)
	switch {
	case err == nil:
		lack = criugrant.Granted(criu.Path)
	case lack == nil:
		lack = criugrant.Granted("")
	}
	return forUsers(lack, "CRIU has CAP_CHECKPOINT_RESTORE, for this user's own processes")
}

// Capability checks that CRIU gets the capabilities that it needs.
func Capability(ctx context.Context) Result {
	if os.Geteuid() != 0 {
		return grant(ctx)
	}
	switch {
	case !kernel.HasCapability(unix.CAP_SYS_ADMIN) || !kernel.HasCapability(unix.CAP_SYS_PTRACE):
		return Missing("run lockctl doctor as root; a container also needs both capabilities", "no CAP_SYS_ADMIN or no CAP_SYS_PTRACE")
	case !kernel.HasCapability(unix.CAP_SYS_RESOURCE):
		return Limited("give the container CAP_SYS_RESOURCE", "only root's processes can be checkpointed")
	default:
		return Fine("processes of all users")
	}
}

// Session checks that our session began in our pid namespace, as CRIU requires.
func Session(context.Context) Result {
	if sid, err := unix.Getsid(0); err != nil || sid == 0 {
		return Limited("start jobs with setsid", "this session began outside this pid namespace, so its processes cannot be checkpointed")
	}
	return Fine("this session began in this pid namespace")
}

const getRight = "see the checks capability, kernel and yama"

// CRIU checks that a usable CRIU is installed.
func CRIU(ctx context.Context) Result {
	criu, err := checkpoint.Find(ctx)
	if errors.Is(err, checkpoint.ErrNoRight) {
		return Missing(getRight, "not tried")
	}
	if err != nil {
		return Missing("run scripts/install-criu, or set the path of CRIU 4.2 or later in "+checkpoint.CRIUVariable, "%v", err)
	}
	return Fine("%s is %s", criu.Path, criu.Version)
}

// Preflight checks that CRIU can checkpoint and restart a test process.
func Preflight(ctx context.Context) Result {
	criu, err := checkpoint.Find(ctx)
	if err == nil {
		err = criu.Preflight(ctx)
	}
	switch {
	case errors.Is(err, checkpoint.ErrNoCRIU):
		return Missing("install CRIU first", "not tried")
	case errors.Is(err, checkpoint.ErrNoRight):
		return Missing(getRight, "not tried")
	case errors.Is(err, unix.ENOEXEC):
		return Missing("set TMPDIR to a directory that allows programs", "the temporary directories are mounted with noexec")
	case errors.Is(err, unix.ENOENT): // the text names the missing program or file
		return Missing("provide what is missing, and run this check again", "%v", err)
	case err != nil:
		return Missing("see `criu check` for what the kernel lacks", "%v", err)
	default:
		return Fine("a test process was checkpointed and restarted")
	}
}
