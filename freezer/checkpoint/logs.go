package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/netfs"
)

// This file serves the regular files that the job has open only for appending. While the job is saved, logrotate may remove such a file, or
// replace it with one that has another mode. But the file may also have the job's results. So a restart creates only Manifest.Logs anew.
//
// If the job was saved on another host, and the log's directory is on no known network file system, the restore fails
// instead of creating the log, because that host may still have the file.

// logsOf returns the value of Manifest.Logs.
func (o *Order) logsOf(m *Manifest, pipes []*outerPipe) (logs []Path) {
	for _, f := range m.Files {
		if f.Written && isAmong(f.Path, o.Inherited) {
			logs = append(logs, Path(f.Path))
		}
	}
	for _, p := range pipes {
		if p.log != "" {
			logs = append(logs, Path(p.log))
		}
	}
	return logs
}

// createdLogs has the paths of the logs that a restart has created, each with the user who has created it.
type createdLogs map[string]*User

// create lets CRIU open the files to which the job appends. The images have their relocated paths.
func (created createdLogs) create(images string, m *Manifest, relocations []Relocation) error {
	uses, errUses := readFileUses(images)
	files, errFiles := namedFiles(images)
	open, errOpen := openFiles(images)
	here, errHost := os.Hostname()
	err := cmp.Or(errUses, errFiles, errOpen, errHost)
	if err != nil {
		return err
	}
	modes := map[uint32]uint32{} // the present ones, by the ids of the open files
	for id, f := range files {
		path, use := f.GetName(), uses[f.GetName()]
		at, isOpen := open[id]
		isWritable := f.GetMode()&(unix.S_IFMT|unix.S_IWUSR) == unix.S_IFREG|unix.S_IWUSR // see widenedFiles for the others
		if !isOpen || !isWritable || !use.appended || use.read || use.overwritten {
			continue
		}
		_, err := os.Lstat(path)
		if errors.Is(err, fs.ErrNotExist) {
			isLog := slices.ContainsFunc(m.Logs, func(log Path) bool { return relocate(string(log), relocations) == path })
			switch {
			case m.Host != here && !isShared(filepath.Dir(path)): // nothing has rotated a file that only the other host has
				return fail(Perm, unix.ENOENT, "the job appends to %q, which may exist only on %s: copy it to this host, or create it empty if it is only a log", path, m.Host)
			case !isLog:
				return fail(Env, unix.ENOENT, "the job appends to %q, which is missing: put it back, or create it empty if it is only a log", path)
			}
			user, err := userOfProcess(images, at.pid)
			if err != nil {
				return err
			}
			// Root must not create a file where the job could not. After a failure, CRIU names a missing file.
			err = user.do(func() error { return createEmpty(path, fs.FileMode(f.GetMode()).Perm()) })
			if err == nil {
				created[path] = user
			}
		}
		var now unix.Stat_t
		err = unix.Lstat(path, &now)
		if err == nil && now.Mode&unix.S_IFMT == unix.S_IFREG {
			modes[id] = now.Mode
		}
	}
	return editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		mode, isLog := modes[e.GetId()]
		if isLog {
			e.Reg.Mode = &mode // CRIU compares the modes
		}
		return isLog
	})
}

// isShared reports whether a directory is known to be on a network file system.
func isShared(dir string) bool {
	point, err := netfs.MountOf(dir)
	return err == nil && point != ""
}

func createEmpty(path string, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_ = f.Chmod(mode) // undoes the umask; some file systems have no modes
	return f.Close()
}

// userOfProcess returns the ids with which a saved process opens files.
func userOfProcess(images string, pid int) (*User, error) {
	if rootless() {
		return &User{UID: os.Geteuid()}, nil
	}
	path := corePath(images, pid)
	cores, err := readImage[*criucore.CoreEntry](path)
	if err != nil {
		return nil, err
	}
	if len(cores) == 0 || cores[0].GetThreadCore().GetCreds() == nil {
		return nil, fmt.Errorf("%s: %w", path, errImage)
	}
	creds := cores[0].GetThreadCore().GetCreds()
	u := &User{UID: int(creds.GetFsuid()), GID: int(creds.GetFsgid())}
	for _, gid := range creds.GetGroups() {
		u.Groups = append(u.Groups, int(gid))
	}
	return u, nil
}

// remove is for a failed restart. Otherwise the next one would find the files, and would not warn of them.
func (created createdLogs) remove() {
	for path, user := range created {
		_ = user.do(func() error { // the restart's own error matters more
			info, err := os.Lstat(path)
			if err != nil || info.Size() > 0 {
				return err
			}
			return os.Remove(path)
		})
	}
}

// LogWarning names the missing logs that the restart has created.
// It is empty if there are none.
func (j *Job) LogWarning() string {
	var names []string
	for _, path := range slices.Sorted(maps.Keys(j.logs)) {
		names = append(names, strconv.Quote(path))
	}
	if len(names) == 0 {
		return ""
	}
	return "created the missing " + shortList(names) + ", to which the job appends; its earlier output is not there"
}
