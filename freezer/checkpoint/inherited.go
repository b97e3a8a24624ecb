package checkpoint

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/regfile"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/lockerd/lockerd/internal/holding/batch"
)

// Output that a job has inherited belongs to its caller, whose other commands may write there too. So a restart
// never cuts it, and the job goes on at its present end. Only a job that repeats work keeps its saved offset,
// because it would otherwise print a part of its result twice.

// isAmong reports whether a path leads to one of the files.
func isAmong(path string, files []fs.FileInfo) bool {
	info, err := os.Stat(path)
	return err == nil && slices.ContainsFunc(files, func(f fs.FileInfo) bool { return os.SameFile(f, info) })
}

// markInherited adds the inherited outputs that a checkpoint of an earlier release does not mark: its log, and our own outputs.
func (p *Plan) markInherited(m *Manifest, relocations []Relocation) {
	var ours []fs.FileInfo
	for _, stream := range p.Streams[unix.Stdout:] {
		info, err := stream.Stat()
		if err == nil {
			ours = append(ours, info)
		}
	}
	for i, then := range m.Positions {
		m.Positions[i].Inherited = then.Inherited || then.Log || isAmong(relocate(string(then.Path), relocations), ours)
	}
}

// rejoin moves a job that was at the end of an inherited output to its present end. If one of our streams leads to that
// file, the job gets this stream, and so shares its offset with the caller again. The images have their relocated paths.
func (p *Plan) rejoin(images string, m *Manifest, relocations []Relocation) (shared []inherited, err error) {
	if p.repeats(m) || len(m.Positions) == 0 {
		return nil, nil
	}
	wasAtEnd := func(f *regfile.RegFileEntry) bool {
		return slices.ContainsFunc(m.Positions, func(then Position) bool {
			same := relocate(string(then.Path), relocations) == f.GetName() && uint64(then.Offset) == f.GetPos()
			return same && then.Inherited && (then.Offset == then.Size || then.Overtaken)
		})
	}
	err = editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		f := e.GetReg()
		access := int(f.GetFlags() & unix.O_ACCMODE)
		if access == unix.O_RDONLY || f.GetFlags()&unix.O_APPEND != 0 || !wasAtEnd(f) {
			return false
		}
		info, err := os.Stat(f.GetName())
		if err != nil {
			return false // CRIU names all kinds of missing files
		}
		f.Pos = proto.Uint64(uint64(info.Size()))
		if stream := p.streamTo(info, access); stream != nil {
			batch.CatchUp(int(stream.Fd()))
			name := fmt.Sprintf("lockerd-output-%d", e.GetId())
			f.Name, shared = proto.String("/"+name), append(shared, inherited{file: stream, name: name})
		}
		return true
	})
	return shared, err
}

// streamTo returns our stream that gives the access to a file, or nil. Only the standard error may make
// the job append, because a later repetition then prints its lines twice.
func (p *Plan) streamTo(file fs.FileInfo, access int) *os.File {
	for _, fd := range []int{unix.Stderr, unix.Stdout} {
		stream := p.Streams[fd]
		info, err := stream.Stat()
		if err != nil || !os.SameFile(info, file) {
			continue
		}
		flags, err := unix.FcntlInt(stream.Fd(), unix.F_GETFL, 0)
		allows := flags&unix.O_ACCMODE == access || flags&unix.O_ACCMODE == unix.O_RDWR
		fits := flags&unix.O_APPEND == 0 || fd == unix.Stderr
		if err == nil && allows && fits {
			return stream
		}
	}
	return nil
}
