package checkpoint

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A file's mode is checked only when the file is opened (open(2), O_CREAT). So a job can be writing to a file that its
// mode protects: git does that for each object, and cp and tar for each read-only file. CRIU must open the file again,
// and without root it may not. So the owner gets the missing rights until the restart's commit.
//
// If the restart is killed meanwhile, the next one accepts the wider mode. The copy of a deleted file keeps the wider
// mode. If the owner may not read a file, a restart can check only that it has not shrunk.

// ownerAccess lets a file's owner read and write it.
const ownerAccess = unix.S_IRUSR | unix.S_IWUSR

// widenedFile is a file that must get its saved mode back before the job runs.
type widenedFile struct {
	file  *os.File // opened with O_PATH, so that no other file gets the mode if the name changes
	info  fs.FileInfo
	saved uint32
}

type widenedFiles []widenedFile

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
func (all *widenedFiles) widen(images string) error {
	if !rootless() {
		return nil
	}
	files, err := namedFiles(images)
	for _, f := range files {
		isProtected := f.GetMode()&unix.S_IFMT == unix.S_IFREG && neededRights(f.GetFlags())&^f.GetMode() != 0
		if isProtected && err == nil {
			err = all.add(f.GetName(), f.GetMode())
		}
	}
	if err != nil || len(*all) == 0 {
		return err
	}
	return editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		info, err := os.Stat(e.GetReg().GetName()) // the job may use the file by several names
		widened := err == nil && slices.ContainsFunc(*all, func(w widenedFile) bool { return os.SameFile(w.info, info) })
		if widened {
			e.Reg.Mode = nil // CRIU would compare the modes
		}
		return widened
	})
}

// add widens a file, unless it is missing, belongs to another user, or has got another mode. CRIU names such a file.
func (all *widenedFiles) add(path string, saved uint32) error {
	file, err := os.OpenFile(path, unix.O_PATH, 0)
	if err != nil {
		return nil
	}
	info, err := file.Stat()
	if err != nil {
		closeAll(file)
		return err
	}
	now := info.Sys().(*syscall.Stat_t)
	unchanged := now.Mode == saved || now.Mode == saved|ownerAccess // an earlier restart may have been killed
	if !unchanged || int(now.Uid) != os.Geteuid() {
		closeAll(file)
		return nil
	}
	w := widenedFile{file, info, saved}
	*all = append(*all, w)
	return w.chmod(saved | ownerAccess)
}

func (w widenedFile) chmod(mode uint32) error {
	mode &^= unix.S_IFMT
	err := unix.Chmod(procfs.Self.FDPath(int(w.file.Fd())), mode) // fchmod(2) refuses a descriptor with O_PATH
	if err != nil {
		return fmt.Errorf("give the job's file %q the mode %04o: %w", w.file.Name(), mode, err)
	}
	return nil
}

// narrow gives the files their saved modes back. A second call does nothing, because the job may have changed them since.
func (all *widenedFiles) narrow() (err error) {
	for _, w := range *all {
		err = cmp.Or(err, w.chmod(w.saved))
		closeAll(w.file)
	}
	*all = nil
	return err
}
