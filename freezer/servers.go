package freezer

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// serverName is the process name of lockerd, whether server or agent (proc_pid_comm(5)).
const serverName = "lockerd"

// protectServers adds to set the file systems that a lockerd of this host writes to. It looks
// at the open files of each running lockerd, so it need not know where their data directories
// are. set is the map that the function protected returns.
func protectServers(set map[uint64]string, mounts []mount) error {
	pids, err := allProcesses()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		if s, err := procfs.Read(int(pid)); err != nil || s.Name() != serverName {
			continue
		}
		if err := protectFiles(set, mounts, pid); err != nil && !vanished(err) {
			return fmt.Errorf("process %d: %w", pid, err)
		}
	}
	return nil
}

// protectFiles adds the file systems of the files that a process may write to. It only looks
// at the descriptors and does not open the files for reading. So a frozen file system, or one
// that does not answer, cannot block protectFiles.
func protectFiles(set map[uint64]string, mounts []mount, pid int32) error {
	dir := "/proc/" + strconv.Itoa(int(pid))
	theirs, err := mountsOf(dir) // it may be in another mount namespace
	if errors.Is(err, unix.EINVAL) {
		return nil // the process is exiting, and has already closed its files
	}
	if err != nil {
		return err
	}
	names, err := os.ReadDir(dir + "/fd")
	if err != nil {
		return err
	}
	for _, n := range names {
		name, err := os.Readlink(dir + "/fd/" + n.Name())
		if err != nil || !strings.HasPrefix(name, "/") {
			continue
		}
		info, _ := os.ReadFile(dir + "/fdinfo/" + n.Name())
		flags, mnt, ok := parseFDInfo(string(info))
		i := slices.IndexFunc(theirs, func(m mount) bool { return m.id == mnt })
		if !ok || flags&unix.O_ACCMODE == unix.O_RDONLY || i < 0 {
			continue
		}
		fd, err := unix.Open(dir+"/fd/"+n.Name(), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			continue // it has been closed
		}
		why := fmt.Sprintf("%s of lockerd (process %d)", name, pid)
		err = protectMount(set, mounts, &theirs[i], fd, why, protectDepth)
		_ = unix.Close(fd)
		if err != nil {
			return err
		}
	}
	return nil
}

// parseFDInfo reads the flags and the mount from proc_pid_fdinfo(5).
func parseFDInfo(text string) (flags uint64, mnt int, ok bool) {
	mnt = -1
	var err error
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		value = strings.TrimSpace(value)
		switch name {
		case "flags":
			flags, err = strconv.ParseUint(value, 8, 64)
			ok = err == nil
		case "mnt_id":
			if mnt, err = strconv.Atoi(value); err != nil {
				return 0, -1, false
			}
		}
	}
	return flags, mnt, ok && mnt >= 0
}
