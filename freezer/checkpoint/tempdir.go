package checkpoint

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// This file has the life of a job's own TMPDIR. tempfiles.go copies its contents.
//
// The directory's name is random, so that no other user can take it before the job starts. The runner locks the
// directory, which keeps systemd-tmpfiles(8) away, and tells it from one that a killed runner has left.
//
// A checkpoint with such a directory has format 2. A release that knows only format 1 refuses it and keeps it, and so
// cannot continue the job without its files. If the directory was empty, and the next host cannot create its parent,
// the job continues without it. That happens with a batch system that gives each allocation a TMPDIR of its own.

// TempDir is a private TMPDIR of one job. A checkpoint contains its files (Order.Temp), and a restart creates them again at the
// same path (Job.Temp). If its owner is killed, the user's next TempDir in the same parent directory removes it.
//
// Root's job may start programs as other users. So its TMPDIR is a subdirectory that every user can write, as /tmp is. They cannot
// list it, and only the job is told its random name. To a checkpoint, that subdirectory is one of the job's files.
type TempDir struct {
	private *privateDir
	public  string // the name of that subdirectory; "" for an ordinary user, and after a restart
}

const (
	passableMode = 0o711 // of the directories above root's TMPDIR
	publicMode   = 0o733 | fs.ModeSticky
	// publicLength gives the random name 60 bits. A longer one would leave less room for the paths of sockets.
	publicLength = 12
)

var forTempFiles = dirKind{pattern: "lockersh.tmp-*", content: "tmp"}

// NewTempDir makes a TempDir for a job whose checkpoints go to dir, and which would otherwise have the given TMPDIR.
// It returns nil if the job can keep that one.
func NewTempDir(tmpdir, dir string) (*TempDir, error) {
	parent, err := filepath.Abs(tmpdir)
	if err == nil {
		parent, err = filepath.EvalSymlinks(parent) // the images have real paths
	}
	if tmpdir == "" || err != nil {
		parent = tempDirs[0]
	}
	if isSharedTemp(parent, dir) {
		return nil, nil
	}
	temp, err := makeTempDir(parent)
	if err != nil {
		return nil, fmt.Errorf("make a directory for the job's temporary files: %w; set TMPDIR to a directory that you can write", err)
	}
	return temp, nil
}

func makeTempDir(parent string) (*TempDir, error) {
	private, err := forTempFiles.make(parent)
	if err != nil {
		return nil, err
	}
	t := keepTempDir(private)
	if rootless() {
		return t, nil
	}
	t.public = rand.Text()[:publicLength]
	content := private.path(forTempFiles.content)
	public := filepath.Join(content, t.public)
	err = cmp.Or(os.Mkdir(public, 0o700), os.Chmod(public, publicMode), os.Chmod(content, passableMode), t.letUsersPass())
	if err != nil {
		t.Remove()
		return nil, err
	}
	return t, nil
}

// letUsersPass lets other users reach the files of root's job, as far as the modes of those files allow.
func (t *TempDir) letUsersPass() error {
	if rootless() {
		return nil
	}
	return t.private.handle.Chmod(passableMode)
}

func keepTempDir(private *privateDir) *TempDir {
	// systemd-tmpfiles(8) skips a locked directory. The job also works without the lock.
	_ = unix.Flock(int(private.handle.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	return &TempDir{private: private}
}

// isSharedTemp reports whether a TMPDIR is likely to be there wherever and whenever dir, the checkpoint's directory, is.
//
// A TMPDIR counts as shared in two cases:
//
//   - It is on none of the usual local file systems, which are ext4, XFS, Btrfs, F2FS, ZFS, tmpfs and overlays.
//   - It is on the file system of the checkpoint directory. That does not count if only one of the two is below /tmp,
//     /var/tmp or /dev/shm.
//
// These three directories themselves never count as shared.
func isSharedTemp(tmpdir, dir string) bool {
	if slices.Contains(tempDirs, tmpdir) {
		return false
	}
	temp, errTemp := os.Stat(tmpdir)
	checkpoints, errCheckpoints := os.Stat(dir)
	sameDevice := cmp.Or(errTemp, errCheckpoints) == nil && idOf(temp).device == idOf(checkpoints).device
	return !isLocal(tmpdir) || sameDevice && isCleanedUp(tmpdir) == isCleanedUp(dir)
}

// isCleanedUp reports whether a path is below one of tempDirs.
func isCleanedUp(path string) bool {
	return slices.ContainsFunc(tempDirs, func(dir string) bool { return strings.HasPrefix(path, dir+"/") })
}

// Path returns the TMPDIR for a new job, or "" for nil.
func (t *TempDir) Path() string {
	if t == nil {
		return ""
	}
	return filepath.Join(t.content(), t.public)
}

// content returns the directory that a checkpoint contains.
func (t *TempDir) content() string { return filepath.Join(t.private.dir, forTempFiles.content) }

// Remove removes the directory with its files. It does nothing for nil.
func (t *TempDir) Remove() {
	if t != nil {
		t.private.remove()
	}
}

// SavedTemp describes the [TempDir] in a checkpoint.
type SavedTemp struct {
	Path  Path `json:"path"`
	Files int  `json:"files"` // how many files and directories the job has made there
}

// contains reports whether the checkpoint has the file with this path. It is false for nil.
func (s *SavedTemp) contains(path string) bool {
	return s != nil && strings.HasPrefix(path+"/", string(s.Path)+"/")
}

// isValid reports whether the path is one of a TempDir, because a restart may remove that directory.
func (s *SavedTemp) isValid() bool {
	dir := filepath.Dir(string(s.Path))
	matches, _ := filepath.Match(forTempFiles.pattern, filepath.Base(dir)) // the pattern is valid
	return matches && filepath.IsAbs(dir) && filepath.Join(dir, forTempFiles.content) == string(s.Path)
}

// restoreTemp creates the job's TempDir again. It returns nil for a job without one.
func (p *Plan) restoreTemp(images string, saved *SavedTemp, relocations []Relocation) (*TempDir, error) {
	if saved == nil {
		return nil, nil
	}
	dir := relocate(filepath.Dir(string(saved.Path)), relocations)
	parentMode := fs.FileMode(passableMode)
	if rootless() {
		parentMode = 0o700
	}
	err := os.MkdirAll(filepath.Dir(dir), parentMode)
	if err != nil && saved.Files == 0 { // a batch system's TMPDIR ends with its allocation, and this job loses nothing by that
		return nil, nil
	}
	var temp *TempDir
	if err == nil {
		temp, err = p.remakeTempDir(dir)
	}
	if err == nil {
		err = unpackTempFiles(images, temp.private.path(forTempFiles.content))
	}
	if err == nil { // not sooner, so that no other user can replace a file that is being restored
		err = temp.letUsersPass()
	}
	if err == nil {
		return temp, nil
	}
	temp.Remove()
	switch {
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return nil, fail(Temp, syscall.ENOSPC, "%s has no space for the job's temporary files: free some there", filepath.Dir(dir))
	case temp == nil && errors.Is(err, fs.ErrExist):
		return nil, fail(Temp, syscall.EBUSY, "the job needs the name %q for its temporary files, but another copy of the job or another user has it: restart on another host", dir)
	}
	return nil, classify(err, fmt.Sprintf("restore the job's temporary files in %q", dir))
}

// remakeTempDir makes an empty TempDir at a given path. Files that an earlier run has left there are newer than the job's memory.
func (p *Plan) remakeTempDir(dir string) (*TempDir, error) {
	forTempFiles.sweep(filepath.Dir(dir), uint32(os.Geteuid()))
	earlier := &privateDir{dir: dir}
	err := earlier.open()
	if err == nil && p.Sole && isPrivate(earlier.handle, uint32(os.Geteuid())) {
		earlier.remove()
	} else {
		closeAll(earlier.handle)
	}
	err = os.Mkdir(dir, 0o700)
	if err != nil {
		return nil, err
	}
	private, err := forTempFiles.open(dir)
	if err != nil {
		return nil, err
	}
	return keepTempDir(private), nil
}
