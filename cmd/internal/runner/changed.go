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
