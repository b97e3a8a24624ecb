package criugrant

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// Lack is something that an ordinary user needs for checkpoints, and does not have.
type Lack struct {
	Found string
	Do    string // the remedy
}

func (l *Lack) Error() string { return l.Found + ": " + l.Do }

const askForGrant = "ask an administrator to run lockctl allow-checkpoints GROUP on this host"

// Check returns the first thing that this user lacks to save processes with the given CRIU, or nil.
func Check(criu string) *Lack {
	for _, lack := range []*Lack{Kernel(), Granted(criu), Yama()} {
		if lack != nil {
			return lack
		}
	}
	return nil
}

// Kernel checks that the kernel knows the capability.
func Kernel() *Lack {
	if _, err := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_CHECKPOINT_RESTORE, 0, 0, 0); err != nil {
		return &Lack{"the kernel has no CAP_CHECKPOINT_RESTORE", "use Linux 5.9 or later"}
	}
	return nil
}

// Yama checks that CRIU may trace a process of its user. CRIU is no ancestor of the job, so even the
// mildest restriction is too much (ptrace(2)).
func Yama() *Lack {
	text, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope") // a kernel without Yama has no such file
	if scope := strings.TrimSpace(string(text)); scope != "" && scope != "0" {
		return &Lack{
			"Yama's ptrace_scope is " + scope + ", so CRIU may not trace the job",
			"ask an administrator to set kernel.yama.ptrace_scope=0 with sysctl, and in /etc/sysctl.d",
		}
	}
	return nil
}

// Granted checks that the program criu gets the capability if this process executes it. The
// capability may also come from setcap(8) on CRIU itself, or be an ambient one of this process. With
// an empty path, Granted says what to do about a missing CRIU.
func Granted(criu string) *Lack {
	if criu == "" {
		return &Lack{"this user has no CRIU with CAP_CHECKPOINT_RESTORE", askForGrant}
	}
	if ambient, _ := unix.PrctlRetInt(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_IS_SET, unix.CAP_CHECKPOINT_RESTORE, 0, 0); ambient == 1 {
		return nil
	}
	var data [capSize + 4]byte // revision 3 adds a user id
	size, err := unix.Getxattr(criu, capAttribute, data[:])
	if err != nil || size < capSize || binary.LittleEndian.Uint32(data[permittedOffset:])&capBit == 0 {
		return &Lack{criu + " does not have CAP_CHECKPOINT_RESTORE", askForGrant}
	}
	var file unix.Stat_t
	if errors.Is(unix.Access(criu, unix.X_OK), os.ErrPermission) && unix.Stat(criu, &file) == nil {
		return &Lack{fmt.Sprintf("only the group %d may run %s", file.Gid, criu), "ask an administrator to add you to that group, and log in again"}
	}
	var mount unix.Statfs_t
	if unix.Statfs(criu, &mount) == nil && mount.Flags&unix.ST_NOSUID != 0 {
		return &Lack{criu + " is on a file system with the option nosuid, which turns its capability off", "ask an administrator to mount it without that option"}
	}
	if barred, _ := unix.PrctlRetInt(unix.PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0); barred == 1 {
		return &Lack{"this process may gain no capability", "start it without NoNewPrivileges or no-new-privileges"}
	}
	if bounded, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_CHECKPOINT_RESTORE, 0, 0, 0); bounded != 1 {
		return &Lack{"the bounding set of this process lacks CAP_CHECKPOINT_RESTORE", "add it to the unit's CapabilityBoundingSet, or to the container's capabilities"}
	}
	return nil
}
