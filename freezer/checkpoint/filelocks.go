package checkpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	criucore "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	filelock "github.com/checkpoint-restore/go-criu/v8/crit/images/file-lock"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
	remap "github.com/checkpoint-restore/go-criu/v8/crit/images/remap-file-path"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// Kinds of locks in CRIU's images (include/file-lock.h of CRIU).
const (
	lockFlock = 2
	lockLease = 8
)

// fileLock is a lock that the job had on a file.
type fileLock struct {
	path string
	*filelock.FileLockEntry
}

// namedFiles returns the files of the images that a restart opens by name, by their ids. CRIU saves deleted files itself.
func namedFiles(images string) (map[uint32]*regfile.RegFileEntry, error) {
	files, err := readFiles(images)
	if err != nil {
		return nil, err
	}
	named := map[uint32]*regfile.RegFileEntry{}
	for _, e := range files {
		if r := e.GetReg(); !r.GetExt() && filepath.IsAbs(r.GetName()) {
			named[e.GetId()] = r
		}
	}
	deleted, err := readImage[*remap.RemapFilePathEntry](filepath.Join(images, "remap-fpath.img"))
	for _, e := range deleted {
		delete(named, e.GetOrigId())
	}
	return named, err
}

// readFileLocks returns the job's locks on the given files.
func readFileLocks(images string, files map[uint32]*regfile.RegFileEntry) (locks []fileLock, err error) {
	entries, err := readImage[*filelock.FileLockEntry](filepath.Join(images, "filelocks.img"))
	if err != nil {
		return nil, err
	}
	tables := map[int32]map[uint32]uint32{}
	for _, e := range entries {
		if tables[e.GetPid()] == nil {
			tables[e.GetPid()], err = readDescriptors(images, e.GetPid())
		}
		if err != nil {
			return nil, err
		}
		if f := files[tables[e.GetPid()][uint32(e.GetFd())]]; f != nil {
			locks = append(locks, fileLock{f.GetName(), e})
		}
	}
	return locks, nil
}

// readDescriptors returns the id of the file for each descriptor of a process.
func readDescriptors(images string, pid int32) (map[uint32]uint32, error) {
	ids, err := readImage[*criucore.TaskKobjIdsEntry](filepath.Join(images, fmt.Sprintf("ids-%d.img", pid)))
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	entries, err := readImage[*fdinfo.FdinfoEntry](filepath.Join(images, fmt.Sprintf("fdinfo-%d.img", ids[0].GetFilesId())))
	table := map[uint32]uint32{}
	for _, e := range entries {
		table[e.GetFd()] = e.GetId()
	}
	return table, err
}

// busy reports whether another process has a lock that excludes this one. If it cannot tell, CRIU finds out.
func (l fileLock) busy() bool {
	info, err := os.Stat(l.path)
	if err != nil || l.GetFlag()&lockLease != 0 || !info.Mode().IsRegular() && !info.IsDir() {
		return false
	}
	f, err := os.OpenFile(l.path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	if l.GetFlag()&lockFlock == 0 {
		wanted := unix.Flock_t{Type: int16(l.GetType()), Start: l.GetStart(), Len: l.GetLen()}
		err = unix.FcntlFlock(f.Fd(), unix.F_GETLK, &wanted)
		return err == nil && wanted.Type != unix.F_UNLCK
	}
	how := unix.LOCK_SH
	if l.GetType() == unix.F_WRLCK {
		how = unix.LOCK_EX
	}
	err = unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EBADF) { // NFS gives an exclusive lock only to a writer (flock(2))
		err = unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	}
	return errors.Is(err, unix.EWOULDBLOCK)
}

// lockInterval is the pause between two looks at a file lock.
const lockInterval = 100 * time.Millisecond

// awaitFileLocks waits until the job can have its file locks again. CRIU would wait too, but without naming the file.
func (p *Plan) awaitFileLocks(ctx context.Context, images string, relocations []Relocation) (waited bool, err error) {
	files, err := namedFiles(images)
	if err != nil {
		return false, err
	}
	locks, err := readFileLocks(images, files)
	if err != nil {
		return false, err
	}
	for i := range locks {
		locks[i].path = relocate(locks[i].path, relocations)
	}
	for until := time.Now().Add(cmp.Or(p.LockTimeout, restoreTime)); ; waited = true {
		i := slices.IndexFunc(locks, fileLock.busy)
		switch {
		case i < 0:
			return waited, nil
		case ctx.Err() != nil:
			return waited, context.Cause(ctx)
		case time.Now().After(until):
			return waited, fail(Temp, syscall.EAGAIN, "the job needs its lock on the file %q, which another process has, perhaps the job itself on its former host", locks[i].path)
		}
		_ = ctxtime.Sleep(ctx, lockInterval) // the next round looks at ctx
	}
}

// refreshFiles makes this host's view of the job's files current. An NFS client may remember that a name was
// missing, or that it led to an earlier file.
func refreshFiles(images string, relocations []Relocation) error {
	if len(netfs.Mounted()) == 0 {
		return nil
	}
	files, err := namedFiles(images)
	paths := map[string]bool{}
	for _, f := range files {
		paths[relocate(f.GetName(), relocations)] = true
	}
	for path := range paths {
		_ = netfs.Refresh(path) // the restore reports a file that it cannot reach
	}
	return err
}

// checkFiles returns an error if the job must not or cannot have its files now.
func (p *Plan) checkFiles(ctx context.Context, images string, m *Manifest, relocations []Relocation) error {
	err := refreshFiles(images, relocations)
	if err != nil {
		return err
	}
	checkContents := func() error {
		return cmp.Or(checkFingerprints(ctx, m.Fingerprints, relocations), p.checkPositions(m.Positions, relocations))
	}
	err = checkContents() // first, because no wait helps against a change
	if err != nil {
		return err
	}
	waited, err := p.awaitFileLocks(ctx, images, relocations)
	if err == nil && waited {
		err = checkContents()
	}
	if err != nil {
		return err
	}
	// The slots of the new hold may have more digits, and CRIU refuses a file whose size differs.
	return editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		path := e.GetReg().GetName()
		anySize := batch.IsHoldFile(path) || p.accepts(relocate(path, relocations))
		if anySize {
			e.Reg.Size = nil
		}
		return anySize
	})
}
