package checkpoint

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"google.golang.org/protobuf/proto"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A descriptor belongs to the mount on which it was opened. A job that is started by nsenter(1), unshare(1)
// or a sandbox of systemd inherits descriptors of another mount namespace, and CRIU refuses a mount that it
// does not see (dump_one_reg_file in its files-reg.c). If the same file has a path here, we declare it as
// external, and put that path into the images. A restart then opens it like any other file.

// externalFiles maps the keys of CRIU's option --external to the paths that the images are to have.
type externalFiles map[string]string

func externalKey(mount int, info fs.FileInfo) string {
	return fmt.Sprintf("file[%x:%x]", mount, idOf(info).inode)
}

func (files externalFiles) arguments() (args []string) {
	for key := range files {
		args = append(args, "--external", key)
	}
	return args
}

// name puts the paths into the images in dir. It returns the keys that it has found there.
func (files externalFiles) name(dir string) (found map[string]bool, err error) {
	if len(files) == 0 {
		return nil, nil
	}
	found = map[string]bool{}
	err = editImage(filepath.Join(dir, "files.img"), func(e *fdinfo.FileEntry) bool {
		r := e.GetReg()
		key := r.GetName()
		if !r.GetExt() || files[key] == "" {
			return false
		}
		found[key] = true
		r.Name, r.Ext, r.MntId, r.Mode = proto.String(files[key]), nil, proto.Int32(anyMount), nil
		return true
	})
	return found, err
}

// findForeignFiles returns the job's open files that are on a mount of another namespace, and have a path
// in ours. CRIU reports those without a path. All descriptors count, because a shell moves its standard
// streams to others during a redirection.
func findForeignFiles(members []process) (externalFiles, error) {
	mounts, err := procfs.Self.Mounts()
	if err != nil {
		return nil, err
	}
	visible := make(map[int]bool, len(mounts))
	for _, m := range mounts {
		visible[m.ID] = true
	}
	ours, _ := procfs.Self.Namespace("mnt")
	found := externalFiles{}
	for _, p := range members {
		proc := procfs.Of(p.pid)
		if theirs, _ := proc.Namespace("mnt"); theirs != ours {
			continue // our paths mean nothing to this process
		}
		files, _ := proc.OpenFiles() // empty if the process has ended
		for fd, name := range files {
			if !filepath.IsAbs(name) {
				continue
			}
			_, mount, ok := proc.FDInfo(fd)
			if !ok || visible[mount] {
				continue
			}
			info, err := os.Stat(proc.FDPath(fd))
			if err != nil {
				continue
			}
			if path := pathHere(name, info, mounts); path != "" {
				found[externalKey(mount, info)] = path
			}
		}
	}
	return found, nil
}

// statelessDevices are the same under every name, even in the private /dev of a sandbox.
var statelessDevices = []string{"/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom"}

// pathHere returns our path of an open file that /proc calls name, or "" if it finds none.
func pathHere(name string, info fs.FileInfo, mounts []procfs.Mount) string {
	var paths []string
	same := os.SameFile
	switch {
	case info.Mode()&fs.ModeCharDevice != 0:
		paths, same = statelessDevices, sameDevice
	case info.Mode().IsRegular(), info.IsDir():
		paths = []string{name}
		// If the other namespace has ended, its mounts are detached, and the name lacks the mount point.
		for _, m := range mounts {
			if m.Dev == idOf(info).device {
				paths = append(paths, filepath.Join(m.Point, name))
			}
		}
	}
	for _, path := range paths {
		here, err := os.Lstat(path)
		if err == nil && same(info, here) {
			return path
		}
	}
	return ""
}

func sameDevice(a, b fs.FileInfo) bool {
	return a.Mode().Type() == b.Mode().Type() && a.Sys().(*syscall.Stat_t).Rdev == b.Sys().(*syscall.Stat_t).Rdev
}
