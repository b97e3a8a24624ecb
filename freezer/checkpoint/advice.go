package checkpoint

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// tempDirs lists directories that are cleaned up automatically: by programs such as
// systemd-tmpfiles(8), or at the next boot.
var tempDirs = []string{"/tmp", "/var/tmp", "/dev/shm"}

// risks lists things that the job needs and that may be missing at a restart, for [Manifest.Advice].
// The list is made during the checkpoint, and is not stored in the file.
//
// A checkpoint warns about open files in /tmp, /var/tmp, /dev/shm and the job's TMPDIR, unless it contains them. If it
// goes to another kind of file system, such as NFS, it also warns about local files that the job writes. It does not
// warn about local files that are only read, or closed ones.
type risks struct {
	tmpdirs []string // the values of TMPDIR in the job; see the function tmpdirs
	local   []string // files that other hosts lack; see localFiles
	pipes   []int    // descriptors whose pipes a restart breaks
	broken  []string // quoted mount points that could not be flushed, and on which the job is not known to work
}

// maxAdviceNames is the largest number of names in one list of Advice.
const maxAdviceNames = 3

// Advice says what to do so that the job can be restarted from its checkpoint later. It names
// the files in temporary directories that the job had open. For a manifest from [Checkpoint],
// it also names files that other hosts lack, and pipes that a restart breaks. It is empty if
// there is nothing to name.
func (m *Manifest) Advice() string {
	var cleaned, own, local, pipes []string
	for _, f := range m.Files {
		name := strings.Trim(strconv.QuoteToGraphic(f.Path), `"`)
		contains := func(dir string) bool { return strings.HasPrefix(f.Path, dir+"/") }
		switch {
		case f.Modified.IsZero(): // the file was already deleted, so the checkpoint contains its data
		case hasRuntimeFile(m.Runtime, f.Path), m.Temp.contains(f.Path):
		case batch.IsHoldFile(f.Path): // lockersh creates it again
		case isCleanedUp(f.Path):
			cleaned = append(cleaned, name)
		case slices.ContainsFunc(m.risks.tmpdirs, contains):
			own = append(own, name)
		case slices.Contains(m.risks.local, f.Path):
			local = append(local, name)
		}
	}
	for _, fd := range m.risks.pipes {
		pipes = append(pipes, strconv.Itoa(fd))
	}
	var parts []string
	add := func(format string, names []string) {
		if len(names) > 0 {
			parts = append(parts, fmt.Sprintf(format, shortList(names)))
		}
	}
	add("a restart needs %s: keep them from being cleaned up, or have the job use another directory, for example by setting TMPDIR", cleaned)
	add("a restart needs %s: keep the job's TMPDIR, which a batch system may remove when the job ends", own)
	add("a restart needs %s, which only this host has: for a restart on another host, use a shared file system", local)
	add("a restart breaks the pipes to outside processes (descriptors: %s): if the job needs them, use files instead", pipes)
	add("the file system of %s cannot store its pending writes: the job has no output open there, but check any that it has closed", m.risks.broken)
	return strings.Join(parts, "; ")
}

func shortList(names []string) string {
	list := strings.Join(names[:min(len(names), maxAdviceNames)], ", ")
	if more := len(names) - maxAdviceNames; more > 0 {
		list += fmt.Sprintf(" and %d more", more)
	}
	return list
}

// hasAffinity reports whether a process may run on other processors than we may.
func hasAffinity(members []process) bool {
	ours, _ := procfs.Self.Status("Cpus_allowed")
	return slices.ContainsFunc(members, func(p process) bool {
		theirs, _ := procfs.Of(p.pid).Status("Cpus_allowed") // empty if the process has ended
		return theirs != "" && theirs != ours
	})
}

// tmpdirs returns the values of TMPDIR that the processes were started with. The returned paths
// are absolute and without symbolic links, like the paths in the images.
func tmpdirs(members []process) (dirs []string) {
	for _, p := range members {
		proc := procfs.Of(p.pid)
		dir, _ := proc.Getenv("TMPDIR") // empty if the process has ended
		if dir == "" {
			continue
		}
		if !filepath.IsAbs(dir) {
			dir = proc.Path("cwd/" + dir)
		}
		if dir, err := filepath.EvalSymlinks(dir); err == nil && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// localFiles returns the files that the job has open for writing on a local file system, where
// another host cannot reach them. It returns nil if dir, the checkpoint's directory, is local too,
// because the job is then unlikely to move to another host. Files that the job only reads are left
// out, because most of them are programs and libraries that every host has.
func localFiles(files []File, dir string, local func(path string) bool) (paths []string) {
	if local(dir) {
		return nil
	}
	for _, f := range files {
		if !f.Written || !local(f.Path) {
			continue
		}
		if st, err := os.Stat(f.Path); err == nil && st.Mode().IsRegular() {
			paths = append(paths, f.Path)
		}
	}
	return paths
}

// zfsMagic is the type of ZFS in statfs(2). The kernel's headers lack it.
const zfsMagic = 0x2fc12fc1

// isLocal reports whether a path is on one of the usual file systems that belong to one host.
func isLocal(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && slices.Contains([]uint32{
		unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC, zfsMagic,
		unix.TMPFS_MAGIC, unix.OVERLAYFS_SUPER_MAGIC,
	}, uint32(st.Type))
}
