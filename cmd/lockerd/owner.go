package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// checkOwner returns an error if dir has a file of another user that this process cannot use. That is what
// a start by hand, with sudo, leaves behind. The node may need the file only later, or never, so this error
// alone does not stop it.
func checkOwner(dir string) error {
	if dir == "" {
		return nil
	}
	// The last slash makes the walk follow a link to the directory.
	return filepath.WalkDir(dir+"/", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // the node reports its own errors, and creates a missing directory
		}
		if d.Name() == "lost+found" && d.IsDir() {
			return fs.SkipDir
		}
		info, err := d.Info()
		if err != nil {
			return nil
		}
		owner, self := info.Sys().(*syscall.Stat_t).Uid, uint32(os.Geteuid())
		if owner == self || !errors.Is(unix.Access(path, unix.R_OK|unix.W_OK), unix.EACCES) {
			return nil
		}
		return fmt.Errorf("%s belongs to %s, but lockerd runs as %s: if the data directory has only lockerd's files, run as root: chown -R %[3]s %s",
			filepath.Clean(path), userName(owner), userName(self), explain.Argument(filepath.Clean(dir)+"/"))
	})
}

func userName(uid uint32) string { return cmp.Or(account.NameOf(uid), fmt.Sprint(uid)) }
