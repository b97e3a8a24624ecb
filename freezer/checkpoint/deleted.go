package checkpoint

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	ghostfile "github.com/checkpoint-restore/go-criu/v8/crit/images/ghost-file"
	remap "github.com/checkpoint-restore/go-criu/v8/crit/images/remap-file-path"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// An upgrade deletes the programs and libraries that a job has mapped. CRIU saves such a file as a "ghost". To
// restore it, CRIU creates it for a moment in its old directory, with its old owner (open_remap_ghost in its
// files-reg.c). An ordinary user can do neither in /usr/lib. So the ghost gets our user, and a directory of ours.
//
// If the user cannot write to the directory of the replaced file, the copy needs room in /tmp, /var/tmp, /dev/shm or
// TMPDIR. If all of these are mounted with noexec, no restart could work, so the checkpoint fails.

// ghostDirPrefix begins the name of that directory.
const ghostDirPrefix = ".deleted-files-"

// ghost is the beginning of the image of a deleted file. The contents follow.
type ghost struct {
	path  string // of the image
	magic []byte
	entry *ghostfile.GhostFileEntry
	end   int64 // of the entry
}

// maxGhostEntry is enough for an entry with the target of a symbolic link, in bytes.
const maxGhostEntry = 8192

func readGhost(path string) (*ghost, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	head, err := io.ReadAll(io.LimitReader(f, maxGhostEntry))
	if err != nil {
		return nil, err
	}
	g := &ghost{path: path, magic: head[:min(len(head), 8)], entry: &ghostfile.GhostFileEntry{}}
	message, rest, ok := cutMessage(head[len(g.magic):])
	if !ok {
		return nil, fmt.Errorf("%s: %w", path, errImage)
	}
	g.end = int64(len(head) - len(rest))
	return g, proto.Unmarshal(message, g.entry)
}

// readGhosts returns the deleted regular files, by their ids in files.img. Several ids may share a ghost.
func readGhosts(images string) (map[uint32]*ghost, error) {
	remaps, err := readImage[*remap.RemapFilePathEntry](filepath.Join(images, "remap-fpath.img"))
	if err != nil {
		return nil, err
	}
	byFile, byImage := map[uint32]*ghost{}, map[uint32]*ghost{}
	for _, e := range remaps {
		id := e.GetRemapId()
		if e.GetRemapType() != remap.RemapType_GHOST {
			continue
		}
		if byImage[id] == nil {
			byImage[id], err = readGhost(filepath.Join(images, fmt.Sprintf("ghost-file-%x.img", id)))
		}
		if err != nil {
			return nil, err
		}
		if byImage[id].entry.GetMode()&unix.S_IFMT == unix.S_IFREG {
			byFile[e.GetOrigId()] = byImage[id]
		}
	}
	return byFile, nil
}

// own gives the file to our user and group, and lets us read and write it, unless we are root.
func (g *ghost) own() error {
	uid, gid := uint32(os.Geteuid()), uint32(os.Getegid())
	if !rootless() || g.entry.GetUid() == uid && g.entry.GetGid() == gid && g.entry.GetMode()&ownerAccess == ownerAccess {
		return nil
	}
	g.entry.Uid, g.entry.Gid, g.entry.Mode = &uid, &gid, proto.Uint32(g.entry.GetMode()&^(unix.S_ISUID|unix.S_ISGID)|ownerAccess)
	message, err := proto.Marshal(g.entry)
	if err != nil {
		return err
	}
	from, err := os.Open(g.path)
	if err != nil {
		return err
	}
	to, err := os.OpenFile(g.path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		closeAll(from)
		return err
	}
	_, errSeek := from.Seek(g.end, io.SeekStart)
	_, errHead := to.Write((&image{g.magic, [][]byte{message}}).bytes())
	_, errCopy := io.Copy(to, from)
	return cmp.Or(errSeek, errHead, errCopy, from.Close(), to.Close(), os.Rename(to.Name(), g.path))
}

// needsGhostDir reports whether CRIU cannot create a ghost at its path. It must not use the directory of an
// earlier restart either, because any user may have taken that name since.
func needsGhostDir(path string) bool {
	dir := filepath.Dir(path)
	if strings.HasPrefix(filepath.Base(dir), ghostDirPrefix) {
		return true
	}
	for dir != filepath.Dir(dir) && unix.Access(dir, unix.F_OK) == unix.ENOENT { // CRIU creates missing directories
		dir = filepath.Dir(dir)
	}
	return unix.Access(dir, unix.W_OK|unix.X_OK) != nil
}

// placeGhosts returns the ghosts that need a directory of ours, and where to make it.
func placeGhosts(images string, ghosts map[uint32]*ghost) (moving map[*ghost]bool, parent string, err error) {
	if len(ghosts) == 0 {
		return nil, "", nil
	}
	places := append(slices.Clone(tempDirs), os.TempDir())
	i := slices.IndexFunc(places, allowsPrograms)
	files, err := readFiles(images)
	moving = map[*ghost]bool{}
	for _, e := range files {
		g, path := ghosts[e.GetId()], e.GetReg().GetName()
		if g == nil || !needsGhostDir(path) {
			continue
		}
		if i < 0 {
			return nil, "", fail(Env, syscall.EACCES, "the job uses %q, which was deleted or replaced, and a restart has no place for its copy: "+
				"set TMPDIR to a directory that allows programs", path)
		}
		moving[g], parent = true, places[i]
	}
	return moving, parent, err
}

func allowsPrograms(dir string) bool {
	var st unix.Statfs_t
	err := cmp.Or(unix.Access(dir, unix.W_OK|unix.X_OK), unix.Statfs(dir, &st))
	return err == nil && st.Flags&unix.ST_NOEXEC == 0 && filepath.IsAbs(dir)
}

// checkGhosts returns an error if a host like this one could not restore the deleted files.
func checkGhosts(images string) error {
	ghosts, err := readGhosts(images)
	if err == nil {
		_, _, err = placeGhosts(images, ghosts)
	}
	return err
}

// editGhosts lets CRIU create the deleted files. The caller removes dir after the restore, also after an error.
func editGhosts(images string) (dir string, err error) {
	ghosts, err := readGhosts(images)
	for _, g := range ghosts {
		err = cmp.Or(err, g.own())
	}
	if err != nil {
		return "", err
	}
	moving, parent, err := placeGhosts(images, ghosts)
	if err == nil && len(moving) > 0 {
		dir, err = os.MkdirTemp(parent, ghostDirPrefix)
	}
	if err != nil || len(ghosts) == 0 {
		return "", err
	}
	return dir, editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) bool {
		r, g := e.GetReg(), ghosts[e.GetId()]
		if r == nil || g == nil {
			return false
		}
		r.Mode = nil // own may have changed it
		if moving[g] {
			r.Name, r.MntId = proto.String(filepath.Join(dir, filepath.Base(r.GetName()))), proto.Int32(anyMount)
		}
		return true
	})
}
