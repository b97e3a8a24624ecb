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
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Position is the place of a job in an open file. A job that has run on after its checkpoint may have given the
// file's name to other data. The restored job would then go on in the middle of those.
type Position struct {
	Path   Path   `json:"path"`
	Size   int64  `json:"size"`
	Offset int64  `json:"offset"`        // at most Size
	Sum    string `json:"sum,omitempty"` // of the bytes just before Offset; "" if the file was not readable
	Log    bool   `json:"log,omitempty"` // see Order.Log
	// Inherited says that the file belongs to the job's caller. A restart never cuts it. A job that was at its end, and
	// repeats nothing, goes on at its present end.
	Inherited bool `json:"inherited,omitempty"`
	// Overtaken says that another process has moved the offset of the frozen job. So the job was at the end, although Size is larger.
	Overtaken bool `json:"overtaken,omitempty"`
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

// descriptor is a descriptor of a process.
type descriptor struct{ pid, fd int }

// openFiles returns one of the job's descriptors for the id of each open file.
func openFiles(images string) (map[uint32]descriptor, error) {
	processes, err := readImage[*pstree.PstreeEntry](filepath.Join(images, "pstree.img"))
	if err != nil {
		return nil, err
	}
	open := map[uint32]descriptor{}
	for _, p := range processes {
		table, err := readDescriptors(images, int32(p.GetPid()))
		if err != nil {
			return nil, err
		}
		for fd, id := range table {
			open[id] = descriptor{int(p.GetPid()), int(fd)}
		}
	}
	return open, nil
}

// takePositions describes the regular files that the frozen job has open, except for appending, and its log.
func (o *Order) takePositions(images string, saved []RuntimeFile) (all []Position, err error) {
	files, errFiles := namedFiles(images)
	open, errOpen := openFiles(images)
	err = cmp.Or(errFiles, errOpen)
	if err != nil {
		return nil, err
	}
	for _, id := range slices.Sorted(maps.Keys(open)) {
		f := files[id]
		path := f.GetName()
		ofKernel := strings.HasPrefix(path, "/proc/") || strings.HasPrefix(path, "/sys/")
		appends := f.GetFlags()&unix.O_APPEND != 0
		hasPosition := f.GetFlags()&unix.O_PATH == 0 && (!appends || Path(path) == o.Log)
		if f == nil || !hasPosition || ofKernel || isRecreated(path, saved) {
			continue
		}
		offset := int64(f.GetPos())
		if appends {
			offset = math.MaxInt64
		}
		p, err := positionIn(path, offset)
		if errors.Is(err, errNotRegular) {
			continue
		}
		if err != nil {
			return nil, err
		}
		p.Log, p.Inherited = appends, f.GetFlags()&unix.O_ACCMODE != unix.O_RDONLY && isAmong(path, o.Inherited)
		if p.Inherited {
			now, known := procfs.Of(open[id].pid).FDOffset(open[id].fd)
			p.Overtaken = known && now > offset
		}
		all = append(all, p)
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
