package overlay

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// leaveModuleCache switches to a copy of the toolchain if the go command has downloaded it. Such a
// toolchain is in the module cache, where an overlay cannot replace files.
func (w *writer) leaveModuleCache() error {
	out, err := w.goTool("env", "GOROOT", "GOMODCACHE")
	if err != nil {
		return err
	}
	goroot, modules, _ := strings.Cut(out, "\n")
	if !strings.HasPrefix(goroot, filepath.Clean(modules)+"/") {
		return nil
	}
	w.toolchain, err = cachedCopy(goroot)
	if err != nil {
		return fmt.Errorf("cannot copy the Go toolchain: %w; set XDG_CACHE_HOME to a writable folder", err)
	}
	return nil
}

// cachedCopy copies a downloaded toolchain once. The name of its folder has the version and the system.
func cachedCopy(goroot string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	cache = filepath.Join(cache, "lockerd")
	complete := filepath.Join(cache, filepath.Base(goroot))
	if exists(complete) {
		return complete, nil
	}
	err = os.MkdirAll(cache, 0o755)
	if err != nil {
		return "", err
	}
	partial, err := os.MkdirTemp(cache, "partial-toolchain-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(partial)
	err = os.CopyFS(partial, os.DirFS(goroot))
	if err != nil {
		return "", err
	}
	err = os.Rename(partial, complete)
	if err != nil && !exists(complete) { // another process may have been faster
		return "", err
	}
	return complete, nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
