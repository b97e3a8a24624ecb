package checkpoint

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
	"golang.org/x/sys/unix"
)

// Fingerprint is the state of a file at a checkpoint. A job that has locked a file, or has mapped it for
// writing, relies on what it remembers of the contents. With newer contents it would damage the file.
type Fingerprint struct {
	Path     string `json:"path"`
	Size     int64  `json:"size"`
	Sum      string `json:"sum,omitempty"`      // of the contents; "" if Modified stands for them
	Modified int64  `json:"modified,omitempty"` // mtime, in Unix nanoseconds
	Written  bool   `json:"written,omitempty"`  // the job had it open for writing
}

// maxSummed is the size up to which a locked file is read. For a larger one, the job's pause would be long, so
// its time counts. A mapped file is always read, because a write to a mapping need not change the time (mmap(2)).
const maxSummed = 64 << 20

// fileUse says how the job uses one path.
type fileUse struct{ locked, mapped, read, appended, overwritten bool }

// guarded reports whether the job relies on the contents. A log that it only appends to may grow.
func (u fileUse) guarded() bool {
	isLog := u.appended && !u.overwritten
	return u.mapped || u.locked && !isLog
}

// readFileUses returns the uses of the files in the images.
func readFileUses(images string) (map[string]fileUse, error) {
	files, err := namedFiles(images)
	if err != nil {
		return nil, err
	}
	locks, err := readFileLocks(images, files)
	if err != nil {
		return nil, err
	}
	locked := map[string]bool{}
	for _, l := range locks {
		locked[l.path] = true
	}
	mapped, err := readWritableMappings(images, files)
	uses := map[string]fileUse{}
	for _, f := range files {
		path := f.GetName()
		writes, appends := f.GetFlags()&unix.O_ACCMODE != unix.O_RDONLY, f.GetFlags()&unix.O_APPEND != 0
		uses[path] = fileUse{
			locked: locked[path], mapped: mapped[path], read: uses[path].read || f.GetFlags()&unix.O_ACCMODE != unix.O_WRONLY,
			appended: uses[path].appended || writes && appends, overwritten: uses[path].overwritten || writes && !appends,
		}
	}
	return uses, err
}

// vmaFileShared marks a mapping of a file with MAP_SHARED (include/image.h of CRIU).
const vmaFileShared = 1 << 7

// readWritableMappings returns the paths of the files that the job can change through its memory.
func readWritableMappings(images string, files map[uint32]*regfile.RegFileEntry) (map[string]bool, error) {
	processes, err := readImage[*pstree.PstreeEntry](filepath.Join(images, "pstree.img"))
	if err != nil {
		return nil, err
	}
	mapped := map[string]bool{}
	for _, p := range processes {
		memory, err := readImage[*mm.MmEntry](filepath.Join(images, fmt.Sprintf("mm-%d.img", p.GetPid())))
		if err != nil {
			return nil, err
		}
		for _, m := range memory {
			for _, v := range m.GetVmas() {
				if v.GetStatus()&vmaFileShared != 0 && v.GetProt()&unix.PROT_WRITE != 0 {
					mapped[files[uint32(v.GetShmid())].GetName()] = true
				}
			}
		}
	}
	return mapped, nil
}

// isJournal reports whether a path is that of a guarded file with a suffix, such as SQLite's "-wal". The lock
// on a database covers its journal too.
func isJournal(path string, uses map[string]fileUse) bool {
	i := strings.LastIndexByte(path, '-')
	return i > 0 && slices.Contains([]string{"-wal", "-journal"}, path[i:]) && uses[path[:i]].guarded()
}

// takeFingerprints describes the files on which the frozen job relies, except those that a restart creates again.
func takeFingerprints(ctx context.Context, images string, saved []RuntimeFile) (all []Fingerprint, err error) {
	uses, err := readFileUses(images)
	if err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(uses)) {
		use := uses[path]
		if isRecreated(path, saved) || !use.guarded() && !isJournal(path, uses) {
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			return nil, err
		}
		if !info.Mode().IsRegular() {
			continue
		}
		// Some file systems count whole seconds, which would hide the job's next write.
		summed := use.mapped || info.Size() <= maxSummed || info.ModTime().Nanosecond() == 0
		f, err := fingerprintOf(ctx, path, summed)
		if err != nil {
			return nil, err
		}
		f.Written = use.mapped || use.overwritten
		all = append(all, f)
	}
	return all, nil
}

// fingerprintOf describes a file as it is now.
func fingerprintOf(ctx context.Context, path string, summed bool) (Fingerprint, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return Fingerprint{}, err
	}
	defer f.Close()
	if !summed {
		_ = f.Sync() // on NFS, data that is written later would change the time; a failure only makes a restart refuse
	}
	info, err := f.Stat()
	switch {
	case err != nil:
		return Fingerprint{}, err
	case !summed || !info.Mode().IsRegular():
		return Fingerprint{Path: path, Size: info.Size(), Modified: info.ModTime().UnixNano()}, nil
	}
	sum, err := sumData(ctx, f, info.Size())
	return Fingerprint{Path: path, Size: info.Size(), Sum: fmt.Sprintf("%08x", sum)}, err
}

// sumBlock is the unit in which sumData skips zeros.
const sumBlock = 64 << 10

// sumData returns the CRC-32C of the blocks that are not all zeros, each with its offset. So it need not read
// the holes of a sparse file, and a copy without holes has the same sum.
func sumData(ctx context.Context, f *os.File, size int64) (sum uint32, err error) {
	block, zeros := make([]byte, sumBlock), make([]byte, sumBlock)
	for at := int64(0); at < size && ctx.Err() == nil; at += sumBlock {
		data, err := f.Seek(at, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) {
			break
		}
		if err == nil {
			at = data - data%sumBlock
		}
		n, err := f.ReadAt(block, at)
		if err != nil && err != io.EOF {
			return 0, err
		}
		if !bytes.Equal(block[:n], zeros[:n]) {
			sum = crc32.Update(sum, castagnoli, binary.LittleEndian.AppendUint64(nil, uint64(at)))
			sum = crc32.Update(sum, castagnoli, block[:n])
		}
	}
	return sum, context.Cause(ctx)
}

// checkFingerprints returns an error if a file is not as it was at the checkpoint.
func checkFingerprints(ctx context.Context, all []Fingerprint, relocations []Relocation) error {
	for _, then := range all {
		then.Path, then.Written = relocate(then.Path, relocations), false
		now, err := fingerprintOf(ctx, then.Path, then.Sum != "")
		if err != nil {
			return err
		}
		if now != then {
			return fail(Env, syscall.ESTALE, "the job had locked or mapped %q, which has changed since the checkpoint, so its old memory could damage that file", then.Path)
		}
	}
	return nil
}
