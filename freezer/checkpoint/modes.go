package checkpoint

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// A file's mode is checked only when the file is opened (open(2), O_CREAT). So a job can be writing to a file that its
// mode protects: git does that for each object, and cp and tar for each read-only file. CRIU must open the file again,
// and without root it may not. So the owner gets the missing rights until the restart's commit.

// ownerAccess lets a file's owner read and write it.
const ownerAccess = unix.S_IRUSR | unix.S_IWUSR

// savedModes has the modes that files must get back before the job runs, by their paths.
type savedModes map[string]uint32

// neededRights returns the owner's bits of a mode that an open with the given flags needs.
func neededRights(flags uint32) uint32 {
	switch {
	case flags&unix.O_PATH != 0:
		return 0
	case flags&unix.O_ACCMODE == unix.O_RDONLY:
		return unix.S_IRUSR
	case flags&unix.O_ACCMODE == unix.O_WRONLY:
		return unix.S_IWUSR
	}
	return ownerAccess
}

// widen lets CRIU open our own files as the job had them open. The images have their relocated paths. The caller
// calls narrow, also after an error.
func (modes savedModes) widen(images string) error {
	if !rootless() {
		return nil
	}
	files, err := namedFiles(images)
	if err != nil {
		return err
	}
	for _, f := range files {
		path, saved := f.GetName(), f.GetMode()
		if saved&unix.S_IFMT != unix.S_IFREG || neededRights(f.GetFlags())&^saved == 0 {
			continue
		}
		var now unix.Stat_t
		err := unix.Lstat(path, &now)
		// The mode is wide already if an earlier restart was killed.
		unchanged := now.Mode == saved || now.Mode == saved|ownerAccess
		if err != nil || !unchanged || int(now.Uid) != os.Geteuid() {
			continue // CRIU names the file if it cannot be used
		}
		err = unix.Chmod(path, (saved|ownerAccess)&^unix.S_IFMT)
		if err != nil {
			return fmt.Errorf("allow the job to open %q again: %w", path, err)
		}
		modes[path] = saved
	}
	if len(modes) == 0 {
		return nil
	}
	return editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		saved, widened := modes[e.GetReg().GetName()]
		if widened {
			e.Reg.Mode = proto.Uint32(saved | ownerAccess) // CRIU compares the modes
		}
		return widened
	})
}

// narrow gives the files their saved modes back. A second call does nothing, because the job may have changed them since.
func (modes savedModes) narrow() (first error) {
	for path, saved := range modes {
		err := unix.Chmod(path, saved&^unix.S_IFMT)
		if err != nil {
			first = cmp.Or(first, fmt.Errorf("give %q its mode %04o back: %w", path, saved&^unix.S_IFMT, err))
		}
	}
	clear(modes)
	return first
}
