package checkpoint

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A checkpoint contains the following files, and a restart creates them again with their owner's rights. They differ in
// what happens if the file still exists at the restart.
//
//   - A JVM's counters, /tmp/hsperfdata_USER/PID, are replaced. With --no-restore-pid, the job gets a copy that jps
//     does not see.
//   - Named semaphores and Python's SharedMemory (/dev/shm/sem.*, /dev/shm/psm_*) get their saved contents back, if no
//     process uses them.
//   - Other files directly in /dev/shm that the job has mapped for writing are used as they are.
//   - A temporary directory of mode 0700 with a socket of the job is used as it is. Its other files are not saved.
//
// Except for the counters, the restart fails if a link or another user's file has the name.
//
// If an outside process has mapped such a file too, or the files are too large, only their names are saved, with a
// warning. Shared memory that no process of the job has mapped is not saved.

// RuntimeFile is a file that is a part of the job's memory, such as a named semaphore, or a private
// directory for the job's sockets. Runtimes make and remove such files without the user's knowledge.
// So the context file contains them, and a restart creates them again.
type RuntimeFile struct {
	Path string      `json:"path"`
	UID  int         `json:"uid"`
	GID  int         `json:"gid"`
	Mode fs.FileMode `json:"mode"`           // only the permissions
	Part string      `json:"part,omitempty"` // the part that has the contents; "" for a directory
}

// shmDir has the files of shm_open(3) and sem_open(3).
const shmDir = "/dev/shm"

// These limits apply to all runtime files of a job together. Further files are saved only by name.
const (
	maxRuntimeBytes = 256 << 20
	maxRuntimeFiles = 4096
)

// javaCounters matches the file in which a JVM publishes its counters for jps(1) and jstat(1).
var javaCounters = regexp.MustCompile(`/hsperfdata_[^/]+/[0-9]+$`)

func inShmDir(path string) bool { return filepath.Dir(path) == shmDir }

func describeRuntimeFile(path string, info fs.FileInfo, part string) RuntimeFile {
	st := info.Sys().(*syscall.Stat_t)
	return RuntimeFile{Path: path, UID: int(st.Uid), GID: int(st.Gid), Mode: info.Mode().Perm(), Part: part}
}

// mappedFile is a runtime file of a running job.
type mappedFile struct {
	handle  *os.File // opened with O_PATH
	info    fs.FileInfo
	path    string
	renamed bool   // a process has mapped it under a name that is gone
	key     string // identifies it in CRIU's option --external
}

// mappedFiles are declared to CRIU as external, and get their paths in the images afterwards.
// CRIU would otherwise refuse a semaphore: sem_open(3) maps a new one under a temporary name, links
// it to its real name, and removes the temporary one.
type mappedFiles []*mappedFile

// findMappedFiles opens the runtime files that only the job uses. The caller closes them.
func findMappedFiles(all table, members []process) (kept mappedFiles, err error) {
	found := openMappedFiles(members)
	var outside map[fileID]int
	if found.needFreeze() {
		outside = shmUsers(all, members)
	}
	slices.SortStableFunc(found, func(a, b *mappedFile) int { return cmp.Compare(a.info.Size(), b.info.Size()) })
	room := int64(maxRuntimeBytes)
	for _, f := range found {
		switch other := outside[idOf(f.info)]; {
		case other != 0 && f.renamed:
			found.close()
			return nil, fail(Env, syscall.EBUSY, "the job shares its semaphore %q with process %d, which is outside the job: end that process, or checkpoint a parent of both", f.path, other)
		case other != 0 || f.info.Size() > room:
			closeAll(f.handle)
		default:
			kept, room = append(kept, f), room-f.info.Size()
		}
	}
	return kept, nil
}

func openMappedFiles(members []process) (found mappedFiles) {
	seen := map[fileID]*mappedFile{}
	var names map[fileID]string
	for _, p := range members {
		for _, m := range procfs.Of(p.pid).SharedMappings() {
			if !m.Writable || !inShmDir(m.Path) && !javaCounters.MatchString(m.Path) {
				continue
			}
			path := m.Path
			if inShmDir(path) {
				if names == nil {
					names = shmNames()
				}
				path = names[mappedID(m)] // a file without any name is saved by CRIU
			}
			if seen[mappedID(m)] == nil && path != "" && len(found) < maxRuntimeFiles {
				if f := openMappedFile(p.pid, m, path); f != nil {
					seen[mappedID(m)], found = f, append(found, f)
				}
			}
			if f := seen[mappedID(m)]; f != nil && strings.HasSuffix(m.Path, " (deleted)") {
				f.renamed = true
			}
		}
	}
	return found
}

// shmNames returns the paths of the files in shmDir.
func shmNames() map[fileID]string {
	names := map[fileID]string{}
	entries, _ := os.ReadDir(shmDir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			names[idOf(info)] = filepath.Join(shmDir, e.Name())
		}
	}
	return names
}

// openMappedFile opens the file of a mapping. It returns nil unless that is a regular file with the
// given path. Root opens the link in /proc, so the job's user cannot substitute another file. That user
// may not follow such links (proc_pid_map_files(5)), and opens the path.
func openMappedFile(pid int, m procfs.Mapping, path string) *mappedFile {
	link := procfs.Of(pid).Path(m.Link)
	if rootless() {
		link = path
	}
	handle, err := os.OpenFile(link, unix.O_PATH, 0)
	if err != nil {
		return nil
	}
	info, errOpened := handle.Stat()
	named, errNamed := os.Lstat(path)
	_, mount, ok := procfs.Self.FDInfo(int(handle.Fd()))
	if errOpened != nil || errNamed != nil || !ok || !info.Mode().IsRegular() || !os.SameFile(info, named) ||
		rootless() && idOf(info).inode != mappedID(m).inode {
		closeAll(handle)
		return nil
	}
	return &mappedFile{handle: handle, info: info, path: path, key: externalKey(mount, info)}
}

func (files mappedFiles) close() {
	for _, f := range files {
		closeAll(f.handle)
	}
}

// needFreeze reports whether the files must be copied while the job is frozen. A JVM's counters
// may be newer than its memory.
func (files mappedFiles) needFreeze() bool {
	return slices.ContainsFunc(files, func(f *mappedFile) bool { return inShmDir(f.path) })
}

func (files mappedFiles) external() externalFiles {
	paths := externalFiles{}
	for _, f := range files {
		paths[f.key] = f.path
	}
	return paths
}

// save copies the files to the images in dir, and puts their paths into the images.
func (files mappedFiles) save(dir string) (saved []RuntimeFile, err error) {
	inUse, err := files.external().name(dir)
	if err != nil {
		return nil, err
	}
	room := int64(maxRuntimeBytes)
	for i, f := range files {
		if !inUse[f.key] { // the job closed it before the freeze
			continue
		}
		part := fmt.Sprintf("runtime-%d.img", i)
		size, err := f.copyTo(filepath.Join(dir, part), room+1)
		if err != nil {
			return nil, err
		}
		if room -= size; room < 0 {
			return nil, fail(Temp, syscall.EAGAIN, "the job's shared memory grew while the checkpoint began: try again")
		}
		saved = append(saved, describeRuntimeFile(f.path, f.info, part))
	}
	return saved, nil
}

func (f *mappedFile) copyTo(path string, limit int64) (size int64, err error) {
	from, err := os.Open(procfs.Self.FDPath(int(f.handle.Fd())))
	if err != nil {
		return 0, err
	}
	defer from.Close()
	to, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return 0, err
	}
	size, err = io.Copy(to, io.LimitReader(from, limit))
	return size, cmp.Or(err, to.Close())
}

// socketDirs returns the directories that the job has made for its UNIX sockets with mkdtemp(3), as
// Python does for a fork server or a manager. tmpdirs are the job's values of TMPDIR.
func socketDirs(images string, tmpdirs []string) (dirs []RuntimeFile, err error) {
	files, err := readFiles(images)
	for _, e := range files {
		dir := filepath.Dir(string(e.GetUsk().GetName()))
		if !filepath.IsAbs(dir) || hasRuntimeFile(dirs, dir) {
			continue
		}
		parent, _ := filepath.EvalSymlinks(filepath.Dir(dir))
		if !slices.Contains(tempDirs, parent) && !slices.Contains(tmpdirs, parent) {
			continue
		}
		if info, err := os.Lstat(dir); err == nil && info.IsDir() && info.Mode().Perm() == 0o700 {
			dirs = append(dirs, describeRuntimeFile(dir, info, ""))
		}
	}
	return dirs, err
}

func hasRuntimeFile(files []RuntimeFile, path string) bool {
	return slices.ContainsFunc(files, func(f RuntimeFile) bool { return f.Path == path })
}
