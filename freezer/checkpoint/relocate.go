package checkpoint

import (
	"path/filepath"
	"strings"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// MaxRelocations is the largest number of relocations for a restart, as in cr_restart(1) of
// BLCR.
const MaxRelocations = 16

// Relocation makes a restarted job use New in place of Old, for that file or directory and for
// everything below it. Old is an absolute path without ., .. or //.
type Relocation struct{ Old, New string }

// ParseRelocation reads OLDPATH=NEWPATH, where \= and \\ stand for = and \.
func ParseRelocation(text string) (r Relocation, err error) {
	var parts [2]strings.Builder
	at := 0
	for i := 0; i < len(text); i++ {
		switch {
		case text[i] == '\\' && i+1 < len(text) && (text[i+1] == '=' || text[i+1] == '\\'):
			i++
			parts[at].WriteByte(text[i])
		case text[i] == '=' && at == 1:
			return r, fail(Args, syscall.EINVAL, "the relocation %q has more than one equals sign; if a path contains one, write it as \\=", text)
		case text[i] == '=':
			at = 1
		default:
			parts[at].WriteByte(text[i])
		}
	}
	r = Relocation{parts[0].String(), parts[1].String()}
	if at == 0 || r.New == "" {
		return r, fail(Args, syscall.EINVAL, "the relocation %q is not OLDPATH=NEWPATH", text)
	}
	if !filepath.IsAbs(r.Old) || r.Old == "//" || filepath.Clean(r.Old) != r.Old && r.Old != filepath.Clean(r.Old)+"/" {
		return r, fail(Args, syscall.EINVAL, "the old path of the relocation %q is not canonical: give an absolute path, without ., .. and //", text)
	}
	return r, nil
}

// relocate returns the new name of a path, by the first relocation that matches it.
func relocate(path string, all []Relocation) string {
	if path == "" {
		return ""
	}
	for _, r := range all {
		old := strings.TrimSuffix(r.Old, "/")
		if path == old || strings.HasPrefix(path, old+"/") {
			return filepath.Clean(r.New + path[len(old):])
		}
	}
	return path
}

// resolveNewPaths makes the new paths absolute. If a new path exists, its symbolic links are
// resolved too.
func resolveNewPaths(all []Relocation) ([]Relocation, error) {
	out := make([]Relocation, len(all))
	for i, r := range all {
		path, err := filepath.Abs(r.New)
		if err != nil {
			return nil, classify(err, "find the working directory")
		}
		if real, err := filepath.EvalSymlinks(path); err == nil {
			path = real
		}
		out[i] = Relocation{r.Old, path}
	}
	return out, nil
}

// anyMount, as a file's mount id, makes CRIU find the mount from the file's path.
const anyMount = -1

// editFiles applies the relocations to the file names in the images. It also removes the sizes
// of files that were open for writing. CRIU refuses a file whose size differs, and such files
// have often changed since the checkpoint.
func editFiles(dir string, all []Relocation) error {
	return editImage(filepath.Join(dir, "files.img"), func(e *fdinfo.FileEntry) (changed bool) {
		if r := e.GetReg(); r != nil {
			if r.GetFlags()&unix.O_ACCMODE != unix.O_RDONLY && r.Size != nil {
				r.Size, changed = nil, true
			}
			if name := relocate(r.GetName(), all); name != r.GetName() {
				r.Name, r.MntId, changed = proto.String(name), proto.Int32(anyMount), true
			}
		}
		if u := e.GetUsk(); u != nil {
			if name := string(u.GetName()); strings.HasPrefix(name, "/") {
				path, end := strings.CutSuffix(name, "\x00")
				if moved := relocate(path, all); moved != path {
					if end {
						moved += "\x00"
					}
					u.Name, u.MntId, changed = []byte(moved), proto.Int32(anyMount), true
				}
			}
			if moved := relocate(u.GetNameDir(), all); moved != u.GetNameDir() {
				u.NameDir, changed = proto.String(moved), true
			}
		}
		return changed
	})
}
