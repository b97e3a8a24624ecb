package freezer

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// serverName is the process name of lockerd, whether server or agent (proc_pid_comm(5)).
const serverName = "lockerd"

// protectServers adds to set the file systems that a lockerd of this host writes to. It looks
// at the open files of each running lockerd, so it need not know where their data directories
// are. set is the map that the function protected returns.
func protectServers(set map[uint64]string, mounts []procfs.Mount) error {
	pids, err := allProcesses()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		if s, err := procfs.Read(int(pid)); err != nil || s.Name() != serverName {
			continue
		}
		if err := protectFiles(set, mounts, pid); err != nil && !procfs.Gone(err) {
			return fmt.Errorf("process %d: %w", pid, err)
		}
	}
	return nil
}

// protectFiles adds the file systems of the files that a process may write to. It only looks
// at the descriptors and does not open the files for reading. So a frozen file system, or one
// that does not answer, cannot block protectFiles.
func protectFiles(set map[uint64]string, mounts []procfs.Mount, pid int32) error {
	dir := procfs.Of(pid)
	theirs, err := dir.Mounts() // it may be in another mount namespace
	if errors.Is(err, unix.EINVAL) {
		return nil // the process is exiting, and has already closed its files
	}
	if err != nil {
		return err
	}
	files, err := dir.OpenFiles()
	if err != nil {
		return err
	}
	for n, name := range files {
		if !strings.HasPrefix(name, "/") {
			continue
		}
		flags, mnt, ok := dir.FDInfo(n)
		i := slices.IndexFunc(theirs, func(m procfs.Mount) bool { return m.ID == mnt })
		if !ok || flags&unix.O_ACCMODE == unix.O_RDONLY || i < 0 {
			continue
		}
		fd, err := unix.Open(dir.FDPath(n), unix.O_PATH|unix.O_CLOEXEC, 0)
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
