package netfs

import (
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// isNetwork reports whether a type of proc_pid_mountinfo(5) keeps its files on other hosts. Many file
// systems of FUSE are local, so only the known ones count.
func isNetwork(kind string) bool {
	switch strings.TrimPrefix(kind, "fuse.") {
	case "nfs", "nfs4", "cifs", "smb3", "afs", "ceph", "ceph-fuse", "lustre", "gpfs", "beegfs", "panfs", "pvfs2", "wekafs",
		"glusterfs", "juicefs", "sshfs", "s3fs", "gcsfuse", "rclone":
		return true
	}
	return false
}

// Mounts are mounts of network file systems.
type Mounts []procfs.Mount

// Mounted lists the network file systems that this process sees. Without /proc, it finds none. It
// never asks a server.
func Mounted() Mounts {
	mounts, _ := mountsOf(procfs.Self)
	return mounts
}

func mountsOf(process procfs.Dir) (Mounts, error) {
	all, err := process.Mounts()
	return slices.DeleteFunc(all, func(m procfs.Mount) bool { return !isNetwork(m.Type) }), err
}

// byID returns the mount point with a procfs.Mount.ID, or "".
func (ms Mounts) byID(id int) string {
	for _, m := range ms {
		if m.ID == id {
			return m.Point
		}
	}
	return ""
}

// byDevice returns a mount point of the file system with this device number, or "". Several exports of
// one server may share a number, so it prefers a mount point above the path.
func (ms Mounts) byDevice(device uint64, path string) (point string) {
	for _, m := range ms {
		if m.Dev == device && (point == "" || strings.HasPrefix(path+"/", m.Point+"/")) {
			point = m.Point
		}
	}
	return point
}

// MountOf returns the mount point of the network file system that has the path, or "" for a local file.
func MountOf(path string) (point string, err error) {
	at, err := resolve(path, func(string) {})
	if err != nil {
		return "", err
	}
	return at.mountPoint()
}

// A mountCache keeps the result of [Mounted] until the mounts change. A host with containers may have
// thousands of mounts, and each job looks every few seconds.
type mountCache struct {
	table  *os.File // poll(2) reports each change once: see proc_pid_mounts(5)
	mounts Mounts
}

func (c *mountCache) get() Mounts {
	if c.table == nil {
		// os.Open would add the file to the runtime's poller, which would take the reports away.
		fd, err := unix.Open(procfs.Self.Path("mountinfo"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return nil
		}
		c.table, c.mounts = os.NewFile(uintptr(fd), "mountinfo"), Mounted()
	}
	changes, _ := unix.Poll([]unix.PollFd{{Fd: int32(c.table.Fd()), Events: unix.POLLPRI}}, 0)
	if changes != 0 {
		c.mounts = Mounted()
	}
	return c.mounts
}
