package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// checkOwnOutput refuses to freeze the file system with the output of lockctl, as freezefs does. A line from
// lockctl or its command would wait for the thaw, and so keep everything frozen until the timeout.
func (p *program) checkOwnOutput(ctx context.Context, f *freezeOptions) error {
	i := slices.IndexFunc(f.mounts, hasOwnOutput)
	if i < 0 {
		return nil
	}
	members, err := ask(ctx, p, (*admin.Client).Members)
	if err != nil {
		return err
	}
	here, err := os.Hostname()
	if err != nil {
		return err
	}
	for _, m := range members {
		freezes := f.all || slices.Contains(f.nodes, m.Name)
		if freezes && ident.MeansHost(m.Host, here) {
			return fmt.Errorf("%w: the output of lockctl is on %s, and would wait for the thaw: redirect it to another file system", errRefused, plain(f.mounts[i]))
		}
	}
	return nil
}

// hasOwnOutput reports whether standard output or standard error is a file of the file system that is mounted at dir on this host.
func hasOwnOutput(dir string) bool {
	// After an error, no mount matches. The directory need not exist on this host.
	point, _ := filepath.EvalSymlinks(dir)
	mounts, _ := procfs.Self.Mounts()
	for _, m := range slices.Backward(mounts) { // a later mount covers an earlier one
		if m.Point == point {
			return isFileOn(syscall.Stdout, m.Dev, mounts) || isFileOn(syscall.Stderr, m.Dev, mounts)
		}
	}
	return false
}

// isFileOn reports whether a descriptor is a regular file on a device. A subvolume of btrfs shows that device only
// through its mount, and a file from another mount namespace only through fstat.
func isFileOn(fd int, device uint64, mounts []procfs.Mount) bool {
	var st syscall.Stat_t
	err := syscall.Fstat(fd, &st)
	if err != nil || st.Mode&syscall.S_IFMT != syscall.S_IFREG {
		return false
	}
	_, id, _ := procfs.Self.FDInfo(fd)
	return uint64(st.Dev) == device || slices.ContainsFunc(mounts, func(m procfs.Mount) bool { return m.ID == id && m.Dev == device })
}
