package runner

import (
	"fmt"
	"os"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// In a user namespace, CRIU opens a mapped file by its path. It then demands that stat(2) gives the device and inode
// of proc_pid_maps(5) (vma_get_mapfile_user in its proc_parse.c). On an overlay, that depends on the kernel, the
// layers and the mount options. So we map the file, and compare.

// unidentifiableFile returns a mapped file that would fail CRIU's comparison on this host, or "".
func unidentifiableFile(files []checkpoint.File) string {
	for _, f := range files {
		if f.Size == 0 || !isOnOverlay(f.Path) {
			continue
		}
		mapped := f.Mapped || isProgram(f.Path) // older checkpoints do not say
		if mapped && mapsDifferFromStat(f.Path) {
			return f.Path
		}
	}
	return ""
}

func isOnOverlay(path string) bool {
	var fs unix.Statfs_t
	err := unix.Statfs(path, &fs)
	return err == nil && fs.Type == unix.OVERLAYFS_SUPER_MAGIC
}

// mapsDifferFromStat returns false for a file that it cannot map, because the restore reports such files.
func mapsDifferFromStat(path string) bool {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	memory, err := unix.Mmap(fd, 0, 1, unix.PROT_READ, unix.MAP_PRIVATE)
	if err != nil {
		return false
	}
	defer func() { _ = unix.Munmap(memory) }()
	var st unix.Stat_t
	err = unix.Fstat(fd, &st)
	if err != nil {
		return false
	}
	maps, _ := os.ReadFile(procfs.Self.Path("maps")) // without /proc, no checkpoint works
	start := fmt.Sprintf("%08x-", uintptr(unsafe.Pointer(&memory[0])))
	identity := fmt.Sprintf(" %02x:%02x %d ", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)), st.Ino)
	for line := range strings.Lines(string(maps)) {
		if strings.HasPrefix(line, start) {
			return !strings.Contains(line, identity)
		}
	}
	return false
}
