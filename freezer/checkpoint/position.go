package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/batch"
)

// Position is the place of a job in an open file. A job that has run on after its checkpoint may have given the
// file's name to other data. The restored job would then go on in the middle of those.
type Position struct {
	Path   Path   `json:"path"`
	Size   int64  `json:"size"`
	Offset int64  `json:"offset"`        // at most Size
	Sum    string `json:"sum,omitempty"` // of the bytes just before Offset; "" if the file was not readable
	Log    bool   `json:"log,omitempty"` // see Order.Log
	// Inodes is set only in the files of earlier releases, and has no effect.
	Inodes [2]uint64 `json:"inodes,omitzero"`
}

// positionWindow is how many bytes Position.Sum covers.
const positionWindow = 4096

// ChangedError says that an open file no longer fits the job's [Position]. Plan.Accept overrules it.
type ChangedError struct {
	Path string
	how  string
}

func (e *ChangedError) Error() string {
	return fmt.Sprintf("the job had %q open, which %s since the checkpoint, so its result could be wrong", e.Path, e.how)
}

// openFileIDs returns the ids of the files for which the job has a descriptor.
func openFileIDs(images string) ([]uint32, error) {
	processes, err := readImage[*pstree.PstreeEntry](filepath.Join(images, "pstree.img"))
	if err != nil {
		return nil, err
	}
	var ids []uint32
	for _, p := range processes {
		table, err := readDescriptors(images, int32(p.GetPid()))
		if err != nil {
			return nil, err
		}
		ids = slices.AppendSeq(ids, maps.Values(table))
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// takePositions describes the regular files that the frozen job has open, except for appending, and its log.
func takePositions(images string, saved []RuntimeFile, log Path) (all []Position, err error) {
	files, errFiles := namedFiles(images)
	ids, errIDs := openFileIDs(images)
	err = cmp.Or(errFiles, errIDs)
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		f := files[id]
		path := f.GetName()
		ofKernel := strings.HasPrefix(path, "/proc/") || strings.HasPrefix(path, "/sys/")
		appends := f.GetFlags()&unix.O_APPEND != 0
		hasPosition := f.GetFlags()&unix.O_PATH == 0 && (!appends || Path(path) == log)
		if f == nil || !hasPosition || ofKernel || isRecreated(path, saved) {
			continue
		}
		offset := int64(f.GetPos())
		if appends {
			offset = math.MaxInt64
		}
		p, err := positionIn(path, offset)
		p.Log = appends
		if err == nil {
			all = append(all, p)
		} else if !errors.Is(err, errNotRegular) {
			return nil, err
		}
	}
	return all, nil
}

// isRecreated reports whether a restart, or lockersh, creates a file again.
func isRecreated(path string, saved []RuntimeFile) bool {
	return hasRuntimeFile(saved, path) || batch.IsHoldFile(path)
}

var errNotRegular = errors.New("not a regular file")

// positionIn describes a file as it is now.
func positionIn(path string, offset int64) (Position, error) {
	info, err := os.Stat(path)
	if err != nil {
		return Position{}, err
	}
	if !info.Mode().IsRegular() {
		return Position{}, errNotRegular
	}
	p := Position{Path: Path(path), Size: info.Size(), Offset: max(0, min(offset, info.Size()))}
	if p.Offset > 0 {
		p.Sum, err = sumBefore(path, p.Offset)
	}
	return p, err
}

func sumBefore(path string, offset int64) (string, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrPermission) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer f.Close()
	window := make([]byte, min(offset, positionWindow))
	n, err := f.ReadAt(window, offset-int64(len(window)))
	if err != nil && err != io.EOF {
		return "", err
	}
	return fmt.Sprintf("%08x", crc32.Checksum(window[:n], castagnoli)), nil
}

// change says how a file has changed so that the job cannot go on in it, or returns "".
func (p Position) change(now Position) string {
	switch {
	case now.Size < p.Size:
		return fmt.Sprintf("has shrunk from %d to %d bytes", p.Size, now.Size)
	case p.Sum != "" && now.Sum != p.Sum:
		return fmt.Sprintf("has got other contents before byte %d", p.Offset)
	}
	return ""
}

// checkPositions returns an error if an open file is no longer the one that the job knew.
func (p *Plan) checkPositions(all []Position, relocations []Relocation) error {
	for _, then := range all {
		path := relocate(string(then.Path), relocations)
		if p.accepts(path) {
			continue
		}
		now, err := positionIn(path, then.Offset)
		how := then.change(now)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			continue // CRIU names all kinds of missing files
		case errors.Is(err, errNotRegular):
			how = "was replaced by another kind of file"
		case err != nil:
			return err
		}
		if how != "" {
			return NewError(Env, syscall.ESTALE, &ChangedError{path, how})
		}
	}
	return nil
}

// accepts reports whether Plan.Accept names the file, by whichever path.
func (p *Plan) accepts(path string) bool {
	return slices.ContainsFunc(p.Accept, func(accepted string) bool {
		a, errA := os.Stat(accepted)
		b, errB := os.Stat(path)
		return errA == nil && errB == nil && os.SameFile(a, b)
	})
}
