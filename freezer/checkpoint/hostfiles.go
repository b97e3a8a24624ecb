package checkpoint

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// Runtimes keep files of /proc and /sys open without the user's knowledge. Go's, for example, reads the
// processor limit of its cgroup again and again. The next host may have no such cgroup, processor or process.

// editHostFiles keeps the files that describe the old host from stopping a restart. If this host lacks such
// a file, the job reads an empty one. A file that the job writes is a control, and remains necessary.
func editHostFiles(dir string, m *Manifest) error {
	return editImage(filepath.Join(dir, "files.img"), func(e *fdinfo.FileEntry) bool {
		r := e.GetReg()
		if r.GetFlags()&unix.O_ACCMODE != unix.O_RDONLY || !m.describesHost(r.GetName()) {
			return false
		}
		if !readable(r.GetName()) {
			r.Name, r.Pos = proto.String(substitute(r.GetName(), r.GetMode())), proto.Uint64(0)
		}
		r.Size, r.Mode, r.MntId = nil, nil, proto.Int32(anyMount)
		return true
	})
}

// describesHost reports whether a path is in /sys or /proc, and is not about one of the job's own threads.
func (m *Manifest) describesHost(path string) bool {
	rest, inProc := strings.CutPrefix(path, "/proc/")
	if !inProc {
		return strings.HasPrefix(path, "/sys/")
	}
	first, _, _ := strings.Cut(rest, "/")
	id, _ := strconv.Atoi(first)
	return !slices.ContainsFunc(m.Processes, func(p Process) bool { return p.PID == id || slices.Contains(p.Threads, id) })
}

func readable(path string) bool { return unix.Access(path, unix.R_OK) == nil }

// substitute returns the path that takes the place of a missing file. A directory must stay a directory.
func substitute(path string, mode uint32) string {
	if mode&unix.S_IFMT != unix.S_IFDIR {
		return os.DevNull
	}
	for path != "/" && !readable(path) {
		path = filepath.Dir(path)
	}
	return path
}
