package runner

import (
	"debug/elf"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/batch"
)

// This file finds the files that have changed since a checkpoint. It serves only messages, and decides no restore.

// withLocalTimes returns the files with their present times. Another host may have installed them at another time.
func withLocalTimes(files []checkpoint.File) []checkpoint.File {
	files = slices.Clone(files)
	for i, f := range files {
		info, err := os.Stat(f.Path)
		files[i].Modified = time.Time{}
		if err == nil {
			files[i].Modified = info.ModTime()
		}
	}
	return files
}

// replacedProgram returns a program or library among a checkpoint's files that an upgrade has replaced or removed, or "".
func replacedProgram(files []checkpoint.File) string {
	for _, f := range files {
		if f.Written || f.Size == 0 || f.Modified.IsZero() {
			continue
		}
		info, err := os.Stat(f.Path)
		removed := errors.Is(err, fs.ErrNotExist) && strings.Contains(filepath.Base(f.Path)+".", ".so.")
		if removed || err == nil && !info.ModTime().Equal(f.Modified) && isProgram(f.Path) {
			return f.Path
		}
	}
	return ""
}

func isProgram(path string) bool {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	magic := make([]byte, len(elf.ELFMAG))
	_, err = f.ReadAt(magic, 0)
	return err == nil && string(magic) == elf.ELFMAG
}

// maxNeighbours is how many entries of the job's directories [filesAhead] looks at.
const maxNeighbours = 10000

// filesAhead returns the files that were written after a checkpoint, the latest first. It looks at the job's open
// output, and into its working directories, where a closed file may wait for its rename. Logs are left out.
func filesAhead(m *checkpoint.Manifest) (ahead []string) {
	var paths []string
	isLog := map[string]bool{}
	for _, f := range m.Files {
		isLog[f.Path] = f.Written
		if f.Size == 0 && len(paths) < maxNeighbours { // it may be a working directory
			paths = append(paths, entriesOf(f.Path, maxNeighbours-len(paths))...)
		}
	}
	for _, p := range m.Positions { // a file for appending has none
		paths, isLog[string(p.Path)] = append(paths, string(p.Path)), false
	}
	ourLog, _ := os.Stderr.Stat() // SameFile accepts nil
	written := map[string]time.Time{}
	for _, path := range slices.Compact(slices.Sorted(slices.Values(paths))) {
		if isLog[path] || batch.IsHoldFile(path) || strings.HasSuffix(path, contextSuffix) {
			continue
		}
		info, err := os.Lstat(path)
		if err == nil && info.Mode().IsRegular() && info.ModTime().After(m.Created) && !os.SameFile(info, ourLog) {
			ahead, written[path] = append(ahead, path), info.ModTime()
		}
	}
	slices.SortStableFunc(ahead, func(a, b string) int { return written[b].Compare(written[a]) })
	return ahead
}

// entriesOf returns nothing unless dir is a readable directory.
func entriesOf(dir string, limit int) []string {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil
	}
	defer f.Close()
	paths, _ := f.Readdirnames(limit)
	for i, name := range paths {
		paths[i] = filepath.Join(dir, name)
	}
	return paths
}
